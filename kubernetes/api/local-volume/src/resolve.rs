//! Decides which generation of a volume pods may mount. The kubelet asks with what its own disk holds, and a server with
//! what all nodes and the backup target know.

use serde::{Deserialize, Serialize};

use crate::{
    generation::{Generation, Located},
    held::{Data, Held},
    layout::Spot,
    origin::Origin,
};

/// How many candidates a message names.
const NAMED_MAX: usize = 6;

/// What the store says about a volume's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pointer {
    pub to: Located,
    /// Whether a node has been seen to have a record of the generation.
    pub is_recorded: bool,
    pub origin: Origin,
}

#[derive(Debug)]
pub struct Resolution {
    /// Where the seals lead from the pointer.
    pub current: Located,
    /// That generation, if its node has its data.
    pub found: Option<Held>,
    /// The generations of the same ancestry that `current` does not supersede. They may have writes that it lacks.
    pub rivals: Vec<Held>,
    /// All other directories.
    pub others: Vec<Held>,
    /// Whether `current` is on a disk that is not mounted.
    is_unmounted: bool,
}

/// `known` may name a generation more than once, and then the first one counts.
pub fn resolve(pointer: &Pointer, known: &[Held]) -> Resolution {
    let origin = &pointer.origin;
    let mut current = pointer.to.clone();
    let find = |wanted: &Located| known.iter().find(|held| held.matches(wanted));
    // An abandoned transfer leaves a seal behind, whose successor the pointer supersedes.
    while let Some(next) = find(&current).and_then(|held| held.seal.as_ref())
        && next.generation.id != current.generation.id
        && !current.generation.supersedes(next.generation.id)
        && !origin.ignores(&next.generation)
    {
        let left = std::mem::replace(&mut current, next.clone());
        current.generation.replace(&left.generation);
    }
    let own = find(&current);
    let found = own.filter(|held| held.data.as_ref().is_some_and(|data| is_genuine(pointer, &held.generation, data)));
    let successor = own.and_then(|held| held.seal.as_ref());

    let mut rivals: Vec<Held> = Vec::new();
    let mut others = Vec::new();
    let successors = known.iter().filter_map(|held| held.seal.clone().map(Held::from));
    for held in known.iter().cloned().chain(successors) {
        let generation = &held.generation;
        let is_rival = generation.id != current.generation.id
            && generation.is_related_to(&current.generation)
            && !current.generation.supersedes(generation.id)
            // A trial that has sealed the current generation has run on the cluster's own disks.
            && (!origin.ignores(generation) || successor.is_some_and(|successor| held.matches(successor)));
        if is_rival && !rivals.iter().any(|rival| rival.generation.id == generation.id && rival.node == held.node) {
            rivals.push(held);
        } else if !is_rival && held.data.is_some() && found != Some(&held) {
            others.push(held);
        }
    }
    Resolution {
        current,
        found: found.cloned(),
        rivals,
        others,
        is_unmounted: own.is_some_and(|held| held.is_unmounted),
    }
}

/// A first generation has the id of any directory at the volume's path, so more than the id must speak for it.
fn is_genuine(pointer: &Pointer, generation: &Generation, data: &Data) -> bool {
    let is_outdated = !generation.has_ancestors() && data.stat.mark.is_some_and(|mark| !pointer.origin.accepts(mark));
    let is_blank = !data.is_recorded && data.stat.empty_since.is_some();
    !is_outdated && !(is_blank && (pointer.is_recorded || data.stat.is_mount_point))
}

impl Resolution {
    /// The generation that pods may mount, if there is a single answer.
    pub fn usable(&self) -> Option<&Held> {
        self.found.as_ref().filter(|_| self.rivals.is_empty())
    }

    /// What a person can choose from.
    pub fn candidates(&self) -> impl Iterator<Item = &Held> {
        self.found.iter().chain(&self.rivals).chain(&self.others)
    }

    /// The directory at the volume's path on a node.
    pub fn at_path(&self, node: &str) -> Option<&Held> {
        self.candidates().find(|held| held.node == node && held.spot() == Some(Spot::Path))
    }

    /// Whether an unmounted disk or one of the [other](Self::others) directories may be newer than the volume's backups.
    pub fn may_have_newer(&self, origin: &Origin) -> bool {
        let current = &self.current.generation;
        self.is_unmounted
            || self.others.iter().filter(|other| !origin.ignores(&other.generation)).any(|other| {
                let has_files = other.data.as_ref().is_some_and(|data| data.stat.empty_since.is_none());
                let is_on_same_node = other.node == self.current.node;
                // A transfer may have ended between the seal and the install, and the right disk may belong on the path.
                match other.spot() {
                    Some(Spot::Path) => has_files || is_on_same_node,
                    Some(Spot::Trash { is_former, .. }) => {
                        has_files && !(is_former && current.supersedes(other.generation.id))
                    }
                    _ => is_on_same_node && other.seal.as_ref().is_some_and(|seal| seal.generation.id == current.id),
                }
            })
    }

    /// Why nothing is [usable](Self::usable), and the way out. `claim` names the claim as a command takes it, and
    /// `absence` says what is wrong if the current generation was not found.
    pub fn explain(&self, claim: &str, absence: &str) -> String {
        let shown = self.found.iter().chain(&self.rivals).chain(self.others.iter().filter(|_| self.found.is_none()));
        let names: Vec<String> = shown.take(NAMED_MAX).map(Held::to_string).collect();
        let names = names.join(", ");
        let choose = format!("`rudder volume choose {claim} GENERATION`");
        if self.found.is_some() {
            return format!("the claim's data has diverged into the generations {names}; pick one with {choose}");
        }
        let restore = format!("If the data is lost, `rudder volume restore {claim}` takes a backup");
        let empty = format!("`rudder volume choose {claim} --empty` starts without data");
        let rest = if names.is_empty() { String::new() } else { format!(". {choose} takes one of these: {names}") };
        format!("{absence}{rest}. {restore}, and {empty}")
    }

    /// The `absence` for [`Self::explain`] if the current generation's node has reported its disk.
    pub fn missing(&self, directory: &str) -> String {
        let Located { generation, node } = &self.current;
        let id = generation.id;
        if self.at_path(node).is_some() {
            format!("{directory} on node {node} is not the claim's generation {id}: mount or unmount the right disk")
        } else {
            format!("the directory {directory} is missing on node {node}: mount the disk that has it")
        }
    }
}
