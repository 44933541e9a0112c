//! Things that take turns.

use std::cell::Cell;

/// A clone goes on from the same turn by itself.
#[derive(Clone)]
pub struct Turns<T> {
    all: Vec<T>,
    turn: Cell<usize>,
}

impl<T> Turns<T> {
    /// `all` must not be empty.
    pub fn new(all: Vec<T>) -> Turns<T> {
        Turns { all, turn: Cell::new(0) }
    }

    pub fn all(&self) -> &[T] {
        &self.all
    }

    pub fn current(&self) -> &T {
        &self.all[self.turn.get()]
    }

    /// Returns the one whose turn has ended.
    pub fn advance(&self) -> &T {
        &self.all[self.turn.replace((self.turn.get() + 1) % self.all.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_start_on_all_servers_evenly_and_move_on_alone() {
        let servers = Turns::new(vec!['a', 'b', 'c']);
        let clients = [(); 6].map(|()| {
            let client = servers.clone();
            servers.advance();
            client
        });
        let places = || clients.iter().map(Turns::current).collect::<String>();
        assert_eq!(places(), "abcabc");
        assert_eq!(*clients[2].advance(), 'c');
        assert_eq!(places(), "abaabc");
    }
}
