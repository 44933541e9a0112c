//! Removes dead containers, old sandboxes and logs that belong to no pod.

use std::{collections::HashSet, fs, path::Path};

use schema::{Object, ObjectExt};
use tracing::{debug, warn};

use super::{
    config, manifest,
    memory::Memory,
    observed::{Container, Observed, Sandbox, State},
    restart_all, spec,
};
use crate::{Options, host::Host, runtime::Observer};

/// Containers that no status or log request refers to. Of each name, the newest container and the newest one that has
/// exited are kept.
pub fn surplus<'a>(pod: &Object, observed: &'a Observed) -> Vec<&'a Container> {
    let trigger = restart_all::trigger(pod, observed).map(|container| &container.id);
    let replaced = observed.containers.iter().enumerate().filter(|(index, container)| {
        let mut newer = observed.containers[..*index].iter().filter(|other| other.name == container.name);
        match container.state {
            State::Exited => newer.any(|other| other.state == State::Exited) && trigger != Some(&container.id),
            State::Created => newer.next().is_some(),
            State::Running | State::Unknown => false,
        }
    });
    replaced.map(|(_, container)| container).collect()
}

/// Routine collection for a pod that has nothing else to do.
pub async fn collect(host: &Host, pod: &Object, observed: &Observed, memory: &mut Memory) {
    let surplus = surplus(pod, observed);
    for container in &surplus {
        remove_container(host, container).await;
    }
    for (index, sandbox) in observed.sandboxes.iter().enumerate().filter(|(_, sandbox)| !sandbox.ready) {
        let inside = || observed.containers.iter().filter(|container| container.sandbox == sandbox.id);
        if inside().any(Container::may_run) {
            continue;
        }
        if !memory.stopped.contains(&sandbox.id) {
            if let Err(status) = host.runtime.stop_sandbox(&sandbox.id).await {
                warn!(error = %status.message(), sandbox = sandbox.id, "dead sandbox not stopped");
                continue;
            }
            memory.stopped.insert(sandbox.id.clone());
        }
        // The next sandbox's attempt number comes from the newest one.
        if index > 0 && inside().all(|container| surplus.iter().any(|removed| removed.id == container.id)) {
            remove_sandbox(host, sandbox).await;
        }
    }
    memory.stopped.retain(|id| observed.sandboxes.iter().any(|sandbox| sandbox.id == *id));
}

/// Removes a pod's containers and sandboxes from the runtime. Returns whether all of them are gone.
pub async fn remove_from_runtime(host: &Host, observed: &Observed) -> bool {
    let mut removed = true;
    for container in &observed.containers {
        removed &= remove_container(host, container).await;
    }
    for sandbox in &observed.sandboxes {
        removed &= remove_sandbox(host, sandbox).await;
    }
    removed
}

/// Frees disk space at the cost of logs: removes the containers of finished pods, and those that have a successor.
pub async fn reclaim(host: &Host) {
    for pod in host.shown.list() {
        let mut observer = Observer::new(host.runtime.clone(), &host.runtime_name, pod.uid());
        let Ok(observed) = observer.observe().await else { continue };
        // Only its containers record that a static pod has already run.
        let finished = spec::is_finished(&pod) && !manifest::is_static(&pod) && !observed.is_alive();
        let trigger = restart_all::trigger(&pod, &observed).map(|container| &container.id);
        for container in observed.containers.iter().filter(|container| !container.may_run()) {
            let replaced = observed.latest(&container.name).is_some_and(|latest| latest.id != container.id);
            if finished || (replaced && trigger != Some(&container.id)) {
                remove_container(host, container).await;
            }
        }
    }
}

async fn remove_container(host: &Host, container: &Container) -> bool {
    if let Err(status) = host.runtime.remove_container(&container.id).await {
        warn!(error = %status.message(), container = container.id, "container not removed");
        return false;
    }
    host.unlink_log(&container.id);
    crate::log::remove(Path::new(&container.log_path));
    true
}

async fn remove_sandbox(host: &Host, sandbox: &Sandbox) -> bool {
    let removed = host.runtime.remove_sandbox(&sandbox.id).await;
    removed.inspect_err(|status| warn!(error = %status.message(), sandbox = sandbox.id, "sandbox not removed")).is_ok()
}

pub fn remove_logs(options: &Options, pod: &Object) {
    remove_log_directory(&config::log_directory(options, pod));
}

fn remove_log_directory(directory: &Path) {
    if let Err(error) = crate::remove_tree(directory) {
        warn!(%error, "logs not removed");
    }
}

/// Removes the log directories of pods whose uids are not `known`, and the links into them.
pub fn remove_orphaned_logs(options: &Options, known: &HashSet<String>) {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries(&options.pod_logs_dir) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let [_namespace, _name, uid] = name.split('_').collect::<Vec<_>>()[..] else { continue };
        // The directory may be shared with other programs: only what is named like a pod's is ours.
        let is_uid = uid.len() >= 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        if is_uid && !known.contains(uid) && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_log_directory(&entry.path());
        }
    }
    for link in entries(&options.container_logs_dir).map(|entry| entry.path()) {
        let Ok(target) = fs::read_link(&link) else { continue };
        // The log itself is missing for a moment during rotation; its directory is not.
        if target.starts_with(&options.pod_logs_dir)
            && target.parent().is_some_and(|directory| !directory.exists())
            && let Err(error) = fs::remove_file(&link)
        {
            debug!(%error, link = %link.display(), "log link not removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_logs_of_unknown_pods_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let (pods, links) = (root.path().join("pods"), root.path().join("containers"));
        let options = Options { pod_logs_dir: pods.clone(), container_logs_dir: links.clone(), ..Options::default() };
        let (kept, gone) = ("a".repeat(32), "b".repeat(32));
        let names = [format!("n_p_{kept}"), format!("n_p_{gone}"), "my_own_notes".to_owned()];
        fs::create_dir(&links).unwrap();
        for name in &names {
            fs::create_dir_all(pods.join(name).join("c")).unwrap();
            symlink(pods.join(name).join("c/0.log"), links.join(name)).unwrap();
        }
        symlink("/elsewhere/c/0.log", links.join("foreign")).unwrap();
        remove_orphaned_logs(&options, &HashSet::from([kept]));
        assert_eq!(names.each_ref().map(|name| pods.join(name).exists()), [true, false, true]);
        assert_eq!(names.each_ref().map(|name| links.join(name).is_symlink()), [true, false, true]);
        assert!(links.join("foreign").is_symlink());
    }
}
