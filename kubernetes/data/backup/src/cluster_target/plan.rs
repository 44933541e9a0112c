//! Decides what a server does about the cluster's backup target.

/// Where a server's target comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Its flags name one. `is_new` holds from its start, or a change of its credentials, until it has recorded that.
    Flags {
        is_new: bool,
    },
    /// It has this version from another server.
    Inherited(i64),
    Nothing,
}

/// The entry in the store.
#[derive(Debug, Clone, Copy)]
pub struct Stored {
    pub version: i64,
    /// Whether this server has recorded it from its flags.
    pub is_own: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Keep,
    /// Records the server's flags as a new version.
    Record,
    /// Stores the inherited version again. A rollback or a recovery has left the store with an earlier entry.
    Reinstate,
    /// Deletes the entry.
    Remove,
    /// Gets the stored version from another server.
    Fetch,
    /// Stops using the inherited target.
    Drop,
}

pub fn step(source: Source, stored: Option<Stored>, is_only_server: bool) -> Step {
    match (source, stored) {
        (Source::Flags { is_new: true }, _) | (Source::Flags { .. }, None) => Step::Record,
        (Source::Flags { .. }, Some(_)) | (Source::Nothing, None) => Step::Keep,
        (Source::Inherited(version), Some(stored)) if version == stored.version => Step::Keep,
        (Source::Inherited(_), _) if is_only_server => Step::Reinstate,
        (_, Some(stored)) if stored.is_own || is_only_server => Step::Remove,
        (_, Some(_)) => Step::Fetch,
        (Source::Inherited(_), None) => Step::Drop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum Event {
        /// A server starts with a target in its flags, or without one.
        Start(usize, bool),
        /// A server loses its disk, and joins again without flags.
        Rejoin(usize),
        /// The store goes back to its first entry on this server, which the others then join without flags.
        RollBack(usize),
    }

    #[derive(Debug, Clone)]
    struct Cluster {
        servers: [Source; 3],
        /// The version, and the server whose flags it came from.
        entry: Option<(i64, Option<usize>)>,
        clock: i64,
    }

    impl Cluster {
        /// Lets these servers take steps until none has anything to do.
        fn settle(&mut self, running: &[usize]) {
            for _ in 0..4 {
                let steps: Vec<Step> = running.iter().map(|index| self.act(*index, running.len() == 1)).collect();
                if steps.iter().all(|step| *step == Step::Keep) {
                    return;
                }
            }
            panic!("the servers do not settle: {self:?}");
        }

        fn act(&mut self, index: usize, is_only_server: bool) -> Step {
            let stored = self.entry.map(|(version, owner)| Stored { version, is_own: owner == Some(index) });
            let source = &mut self.servers[index];
            let step = step(*source, stored, is_only_server);
            match (step, *source) {
                (Step::Keep, _) => {}
                (Step::Record, _) => {
                    self.clock += 1;
                    self.entry = Some((self.clock, Some(index)));
                    *source = Source::Flags { is_new: false };
                }
                (Step::Reinstate, Source::Inherited(version)) => self.entry = Some((version, None)),
                (Step::Reinstate, _) => panic!("only an inherited target can be reinstated"),
                (Step::Remove, _) => self.entry = None,
                (Step::Fetch, _) => *source = Source::Inherited(stored.unwrap().version),
                (Step::Drop, _) => *source = Source::Nothing,
            }
            step
        }

        fn rejoin(&mut self, index: usize) {
            self.servers[index] = Source::Nothing;
            self.entry = self.entry.map(|(version, owner)| (version, owner.filter(|owner| *owner != index)));
        }

        /// Applies the event, and checks what the manual promises.
        fn apply(&mut self, event: Event) {
            let before = self.clone();
            match event {
                Event::Start(index, true) => self.servers[index] = Source::Flags { is_new: true },
                Event::Start(index, false) if is_named(self.servers[index]) => self.servers[index] = Source::Nothing,
                Event::Start(..) => {}
                Event::Rejoin(index) => self.rejoin(index),
                Event::RollBack(index) => {
                    self.entry = Some((0, None));
                    self.settle(&[index]);
                    (0..3).filter(|other| *other != index).for_each(|other| self.rejoin(other));
                }
            }
            self.settle(&[0, 1, 2]);

            let expected = self.entry.map_or(Source::Nothing, |(version, _)| Source::Inherited(version));
            for server in self.servers.into_iter().filter(|server| !is_named(*server)) {
                assert_eq!(server, expected, "{event:?} in {before:?}");
            }
            let is_withdrawn = match event {
                Event::Start(index, false) => before.entry.is_some_and(|(_, owner)| owner == Some(index)),
                _ => false,
            };
            let has_target = self.servers.into_iter().any(is_named) || (before.entry.is_some() && !is_withdrawn);
            assert_eq!(self.entry.is_some(), has_target, "{event:?} in {before:?}");
        }

        fn explore(&self, depth: usize) {
            let events = |index| {
                [Event::Start(index, true), Event::Start(index, false), Event::Rejoin(index), Event::RollBack(index)]
            };
            for event in (0..3).flat_map(events) {
                let mut next = self.clone();
                next.apply(event);
                if depth > 1 {
                    next.explore(depth - 1);
                }
            }
        }
    }

    fn is_named(source: Source) -> bool {
        matches!(source, Source::Flags { .. })
    }

    #[test]
    fn servers_without_flags_use_the_target_until_the_server_that_named_it_withdraws_it() {
        Cluster { servers: [Source::Nothing; 3], entry: None, clock: 0 }.explore(4);
    }
}
