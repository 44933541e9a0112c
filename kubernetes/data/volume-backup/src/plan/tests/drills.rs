//! A recovery on a machine that has served for a drill under the name of the claims' node.

use super::*;

/// The cluster is restored, and its restorer pods have found the directories that the drill has left on node `a`.
fn after_a_drill(has_running_pods: bool) -> World {
    let mut world = World::new(0);
    world.settle();
    let running = world.running.clone();
    world.lose_all();
    world.set_power("a", true);
    world.machine("a").directories = VOLUMES.map(|name| (name, DRILL)).into();
    if has_running_pods {
        world.running = running;
    }
    for name in VOLUMES {
        world.change(name, |volume| volume.trash_request = None);
        // The controller may run any number of times before the node reports.
        (0..5).for_each(|_| world.control(name));
    }
    world
}

#[test]
fn the_drills_directory_is_set_aside_and_the_pods_start_on_the_backup() {
    for has_running_pods in [false, true] {
        let mut world = after_a_drill(has_running_pods);
        for _ in 0..20 {
            for name in VOLUMES {
                world.poll("a", name);
                world.work("a", name);
                world.control(name);
            }
            world.schedule("a");
            world.run_pods("a");
        }
        world.check();
        assert_eq!(world.machines["a"].set_aside, [DRILL; 2]);
        assert_eq!(world.running.values().next(), Some(&"a"));
    }
}

#[test]
fn the_task_that_sets_the_directory_aside_has_a_new_token() {
    let mut world = after_a_drill(false);
    let name = VOLUMES[0];
    let first = world.cluster.volumes[name].due("a", 1).unwrap();
    world.report("a", name, &first.request, &Outcome::Foreign);
    for _ in 0..5 {
        world.control(name);
        world.run_pods("a");
    }
    let second = world.cluster.volumes[name].due("a", 1).unwrap();
    assert!(matches!(second.action, Action::Restore { existing: Existing::SetAside, .. }), "{second:?}");
    assert_ne!(second.request, first.request);
}

#[test]
fn a_recovery_whose_directory_is_there_ends_without_the_backup_target() {
    let mut world = after_a_drill(false);
    let name = VOLUMES[0];
    let due = world.cluster.volumes[name].due("a", 1).unwrap();
    world.report("a", name, &due.request, &Outcome::Failed { error: "the bucket is away".into(), kind: None });
    world.control(name);
    assert_eq!(world.cluster.volumes[name].transfer, None);
}
