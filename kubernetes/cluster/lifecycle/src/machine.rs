//! Tells a machine from a copy of it.
//!
//! No single trait can: a clone keeps its machine id, containers share their host's firmware, and hosts are renamed and
//! get new network cards. A false refusal keeps a cluster down, so one changed trait never makes another machine.

/// A trait that a machine lacks, or that cannot be read, is empty and is not compared.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default, rename_all = "camelCase"))]
pub struct Machine {
    /// The firmware's UUID, or the board's serial number.
    pub hardware: String,
    /// `/etc/machine-id`
    pub machine_id: String,
    pub host_name: String,
    /// The MAC addresses of the network cards.
    pub cards: Vec<String>,
}

/// Whose data a directory holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Owner {
    /// Also the owner of a directory that names no machine.
    #[default]
    ThisMachine,
    /// A machine that differs in these traits.
    Another(Vec<&'static str>),
    /// The directory's node runs at this address, which is not this machine's.
    RunsAt(String),
    /// The record of the machine cannot be read, for this reason.
    Unreadable(String),
}

impl Machine {
    /// Judges a directory that `recorded` has used last. `has_address` is whether this machine has that one's address.
    pub fn owner(&self, recorded: &Self, has_address: bool, is_only_server: bool) -> Owner {
        let traits = [
            (differs(&self.hardware, &recorded.hardware), "hardware id"),
            (differs(&self.machine_id, &recorded.machine_id), "machine id"),
            (differs(&self.host_name, &recorded.host_name), "host name"),
            (self.has_other_cards(recorded), "MAC address"),
        ];
        let changed: Vec<_> =
            traits.into_iter().filter_map(|(has_changed, name)| has_changed.then_some(name)).collect();
        // The address excuses a container that was created again, but not a clone with a static address. An only
        // server in a new board looks like such a clone, and has no other to keep its cluster up.
        let is_excused = has_address && (is_only_server || !self.has_other_board(recorded));
        if changed.len() < 2 || is_excused { Owner::ThisMachine } else { Owner::Another(changed) }
    }

    /// True of a moved disk and of a cloned virtual machine alike.
    pub fn has_other_board(&self, recorded: &Self) -> bool {
        differs(&self.hardware, &recorded.hardware) && self.has_other_cards(recorded)
    }

    fn has_other_cards(&self, recorded: &Self) -> bool {
        !self.cards.is_empty()
            && !recorded.cards.is_empty()
            && !self.cards.iter().any(|card| recorded.cards.contains(card))
    }
}

fn differs(own: &str, other: &str) -> bool {
    !own.is_empty() && !other.is_empty() && own != other
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each trait, then one for each card. `-` is a missing trait.
    fn machine(traits: &str) -> Machine {
        let mut traits = traits.chars().map(|letter| letter.to_string().replace('-', ""));
        let [hardware, machine_id, host_name] = std::array::from_fn(|_| traits.next().unwrap());
        Machine { hardware, machine_id, host_name, cards: traits.collect() }
    }

    #[test]
    fn ordinary_changes_keep_a_machine_and_copies_are_others() {
        for (case, recorded, now, has_address, is_same) in [
            ("a new address", "aaaa", "aaaa", false, true),
            ("a new card, and an address from DHCP", "aaaa", "aaab", false, true),
            ("a new host name and address", "aaaa", "aaba", false, true),
            ("a cloud instance on another host", "aaaa", "baaa", false, true),
            ("a new name and one new card of two", "aaaab", "aabbc", false, true),
            ("traits that cannot be read", "aaaa", "--b", false, true),
            ("a container that was created again", "--aa", "--bb", true, true),
            ("a copy in another container", "-aaa", "-abb", false, false),
            ("a cloned virtual machine", "aaaa", "baab", false, false),
            ("a clone with a static address", "aaaa", "baab", true, false),
        ] {
            let owner = machine(now).owner(&machine(recorded), has_address, false);
            assert_eq!(owner == Owner::ThisMachine, is_same, "{case}");
        }
    }

    #[test]
    fn an_only_server_in_a_new_board_is_known_by_its_address() {
        let is_same = |has_address| machine("baab").owner(&machine("aaaa"), has_address, true) == Owner::ThisMachine;
        assert!(is_same(true) && !is_same(false));
    }
}
