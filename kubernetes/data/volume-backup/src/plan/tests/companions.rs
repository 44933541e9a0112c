//! The volumes of one command arrive together, or stay together.

use api_types::ApiObject as _;
use local_volume::state::{Access, HOLD};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::*;

/// Begins a move or a restore of the first `count` volumes.
fn begin(to: &str, is_move: bool, count: usize) -> Cluster {
    let mut cluster = cluster();
    cluster.pods.push(pod("web", "a"));
    for (name, other) in VOLUMES.into_iter().zip(VOLUMES.into_iter().rev()).take(count) {
        let volume = cluster.volumes.get_mut(name).unwrap();
        let source = if is_move { Source::Home } else { Source::Backup(backup(name)) };
        volume.begin(Transfer { with: vec![other.into()], ..Transfer::new(volume, Id::from(7), source, place(to)) });
    }
    cluster
}

fn success(action: &Action) -> Outcome {
    match action {
        Action::Backup { .. } => Outcome::BackedUp(backed_up(0)),
        Action::Fetch { .. } => Outcome::Fetched { lost: None },
        Action::Seal { successor, is_copied } => {
            Outcome::Sealed { successor: successor.generation.clone(), backup: is_copied.then(|| backed_up(0)) }
        }
        Action::Install { generation, .. } => Outcome::Installed { generation: generation.clone() },
        Action::Retire { .. } | Action::Unknown => Outcome::Retired,
    }
}

/// Takes random steps until both transfers have ended. Returns which volumes have arrived, and whether the pod was evicted.
fn run(
    mut cluster: Cluster,
    seed: u64,
    mut answer: impl FnMut(&str, &Action, &mut StdRng) -> Outcome,
) -> ([bool; 2], bool) {
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..5000 {
        let name = VOLUMES[random.random_range(0..2)];
        let node = NODES[random.random_range(0..3)];
        let mut volume = cluster.volumes[name].clone();
        let most = if node == volume.home.node { Access::Append } else { Access::Read };
        if let Some(due) = volume.due(node, 0) {
            assert!(due.action.access() <= most, "{node}: {due:?}");
            volume.report(node, &due.request, &answer(name, &due.action, &mut random), 0);
        } else {
            let plan = plan(&volume, &cluster, &Facts::default(), None, Clock { now: 0, waited: HOUR }, Id::random());
            cluster.pods.retain(|pod| !plan.evict.contains(pod));
            volume = plan.next;
        }
        let mut stored = stored(name);
        volume.write(&mut stored);
        assert_eq!(Volume::read(&stored).unwrap(), volume);
        assert_eq!(stored.annotation(HOLD).is_some(), volume.transfer.as_ref().is_some_and(Transfer::is_held));
        cluster.volumes.insert(name.into(), volume);
        if cluster.volumes.values().all(|volume| volume.transfer.is_none()) {
            let has_arrived = |name: &str| cluster.volumes[name].pointer().to.generation.id == Id::from(7);
            return (VOLUMES.map(has_arrived), cluster.pods.is_empty());
        }
    }
    panic!("seed {seed}: the transfers do not end: {:?}", cluster.volumes);
}

#[test]
fn whatever_fails_both_volumes_arrive_or_none() {
    let mut arrivals = 0;
    for seed in 0..120 {
        let (to, is_move) = [("b", true), ("b", false), ("a", false)][seed % 3];
        let answer = |_: &str, action: &Action, random: &mut StdRng| {
            if random.random_bool(0.6) { failed() } else { success(action) }
        };
        let ([first, second], _) = run(begin(to, is_move, 2), seed as u64, answer);
        assert_eq!(first, second, "seed {seed}");
        arrivals += usize::from(first);
    }
    assert!((20..100).contains(&arrivals), "{arrivals}");
}

#[test]
fn a_download_that_fails_or_is_damaged_stops_no_pod() {
    for outcome in [failed(), Outcome::Fetched { lost: Some("a file".into()) }] {
        for seed in 0..10 {
            let answer = |name: &str, action: &Action, _: &mut StdRng| {
                if name == VOLUMES[1] { outcome.clone() } else { success(action) }
            };
            assert_eq!(run(begin("a", false, 2), seed, answer), ([false; 2], false));
        }
    }
}

#[test]
fn a_damaged_copy_is_restored_if_that_is_allowed() {
    let mut cluster = begin("a", false, 2);
    cluster.volumes.values_mut().flat_map(|volume| &mut volume.transfer).for_each(|one| one.allows_incomplete = true);
    let answer = |_: &str, action: &Action, _: &mut StdRng| match action {
        Action::Fetch { .. } => Outcome::Fetched { lost: Some("a file".into()) },
        _ => success(action),
    };
    assert_eq!(run(cluster, 0, answer), ([true; 2], true));
}

#[test]
fn a_command_that_is_interrupted_between_the_claims_changes_none() {
    for is_move in [true, false] {
        assert_eq!(run(begin("b", is_move, 1), 0, |_, action, _| success(action)), ([false; 2], false));
    }
}
