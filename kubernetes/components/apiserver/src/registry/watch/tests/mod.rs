mod model;
#[cfg(feature = "system-tests")]
#[path = "../../../../tests/common/mod.rs"]
pub mod store;
#[cfg(feature = "system-tests")]
mod with_store;

use rand::{Rng, rngs::StdRng};

use super::{Event, Topic};

const PREFIX: &str = "/registry/pods/";
const NAMESPACES: [&str; 2] = ["a", "b"];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const NODES: [&str; 3] = ["", "a", "n"];

fn pick<const N: usize>(rng: &mut StdRng, all: [&'static str; N]) -> &'static str {
    all[rng.random_range(0..N)]
}

fn value(node: &str) -> String {
    format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#)
}

/// What a reader wants. It decides without topics, so that it can check them.
#[derive(Debug, Clone, Copy)]
enum Scope {
    Progress,
    Unpaced,
    Objects { namespace: &'static str, name: &'static str },
    Node(&'static str),
}

impl Scope {
    fn random(rng: &mut StdRng) -> Scope {
        let mut maybe = |chosen: fn(&mut StdRng) -> &'static str| if rng.random() { chosen(rng) } else { "" };
        let namespace = maybe(|rng| pick(rng, NAMESPACES));
        let name = maybe(|rng| pick(rng, NAMES));
        match rng.random_range(0..9) {
            0 => Scope::Progress,
            1 | 2 => Scope::Node(pick(rng, NODES)),
            3 => Scope::Unpaced,
            _ => Scope::Objects { namespace, name },
        }
    }

    fn topic(self) -> Topic {
        match self {
            Scope::Progress => Topic::PROGRESS,
            Scope::Unpaced => Topic::UNPACED,
            Scope::Objects { namespace, name } => Topic::objects(namespace, name),
            Scope::Node(node) => Topic::node(node),
        }
    }

    fn has(self, change: &Change) -> bool {
        match self {
            Scope::Progress | Scope::Unpaced => true,
            Scope::Objects { namespace, name } => {
                ["", change.namespace].contains(&namespace) && ["", change.name].contains(&name)
            }
            Scope::Node(node) => [change.old, change.new].contains(&Some(node)),
        }
    }

    /// The events that a reader must have got between two revisions.
    fn expected(self, all: &[Change], after: i64, upto: i64) -> Vec<(i64, String)> {
        let wanted = all.iter().filter(|change| after < change.revision && change.revision <= upto && self.has(change));
        wanted.map(|change| (change.revision, change.key())).collect()
    }
}

/// A write, with the pod's node before and after it.
#[derive(Debug, Clone, Copy)]
struct Change {
    revision: i64,
    namespace: &'static str,
    name: &'static str,
    old: Option<&'static str>,
    new: Option<&'static str>,
}

impl Change {
    fn key(&self) -> String {
        format!("{PREFIX}{}/{}", self.namespace, self.name)
    }

    /// One to three changes of different pods, for one transaction after the `earlier` ones.
    fn transaction(rng: &mut StdRng, earlier: &[Change], revision: i64) -> Vec<Change> {
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..rng.random_range(1..=3) {
            let namespace = pick(rng, NAMESPACES);
            let name = pick(rng, NAMES);
            let is_same = |other: &&Change| (other.namespace, other.name) == (namespace, name);
            let old = earlier.iter().rfind(is_same).and_then(|last| last.new);
            let new = (old.is_none() || rng.random_bool(0.7)).then(|| pick(rng, NODES));
            if !changes.iter().any(|other| is_same(&other)) {
                changes.push(Change { revision, namespace, name, old, new });
            }
        }
        changes
    }
}

fn identity(event: &Event) -> (i64, String) {
    (event.revision, String::from_utf8(event.key.to_vec()).unwrap())
}
