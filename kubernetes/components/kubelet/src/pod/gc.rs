//! Container garbage collection: removes dead containers, old sandboxes, and logs that belong to no pod.

use std::{collections::HashSet, fs, io, path::Path};

use api_types::{ApiObject, core::Pod};
use host::tree;
use tracing::{debug, warn};

use super::{log_links, restart_all, state::WorkerState};
use crate::{
    blocking,
    host::Host,
    options::Options,
    paths,
    runtime::{
        Observer,
        observed::{Observed, RuntimeContainer, RuntimeState, Sandbox},
    },
    spec, volume,
};

/// Containers that no status or log request refers to. Of each name, the newest container and the newest one that has
/// exited are kept.
pub fn evictable_containers<'a>(pod: &Pod, observed: &'a Observed) -> Vec<&'a RuntimeContainer> {
    let trigger = restart_all::trigger(pod, observed).map(|container| &container.id);
    let replaced = observed.containers.iter().enumerate().filter(|(index, container)| {
        let mut newer = observed.containers[..*index].iter().filter(|other| other.name == container.name);
        match container.state {
            RuntimeState::Exited => {
                newer.any(|other| other.state == RuntimeState::Exited) && trigger != Some(&container.id)
            }
            RuntimeState::Created => newer.next().is_some(),
            RuntimeState::Running | RuntimeState::Unknown => false,
        }
    });
    replaced.map(|(_, container)| container).collect()
}

/// The routine collection, which a worker runs when it is idle.
pub async fn collect(host: &Host, pod: &Pod, observed: &Observed, state: &mut WorkerState) {
    let evictable = evictable_containers(pod, observed);
    for container in &evictable {
        remove_container(host, container).await;
    }
    for (index, sandbox) in observed.sandboxes.iter().enumerate().filter(|(_, sandbox)| !sandbox.ready) {
        let inside = || observed.containers.iter().filter(|container| container.sandbox == sandbox.id);
        if inside().any(RuntimeContainer::may_run) {
            continue;
        }
        if !state.stopped_sandboxes.contains(&sandbox.id) {
            if let Err(status) = host.runtime.stop_sandbox(&sandbox.id).await {
                warn!(error = %status.message(), sandbox = sandbox.id, "cannot stop a dead sandbox");
                continue;
            }
            state.stopped_sandboxes.insert(sandbox.id.clone());
        }
        // The next sandbox's attempt number comes from the newest one.
        if index > 0 && inside().all(|container| evictable.iter().any(|removed| removed.id == container.id)) {
            remove_sandbox(host, sandbox).await;
        }
    }
    state.replaced.retain(|id| observed.containers.iter().any(|container| container.id == *id));
    state.stopped_sandboxes.retain(|id| observed.sandboxes.iter().any(|sandbox| sandbox.id == *id));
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

/// Removes a terminated pod from the runtime, and its directory. The pod manager's housekeeping retries what fails.
pub async fn remove_pod(host: &Host, uid: &str, observed: &Observed) {
    remove_from_runtime(host, observed).await;
    if let Err(error) = volume::remove_pod_directory(&host.options, uid).await {
        warn!(%error, uid, "cannot remove the pod's directory");
    }
}

/// Frees disk space at the cost of logs: removes the containers of terminal pods, and those that have a successor.
pub async fn reclaim(host: &Host) {
    for pod in host.status_cache.list() {
        let mut observer = Observer::new(host.runtime.clone(), &host.runtime_name, pod.uid());
        let Ok(observed) = observer.observe().await else { continue };
        // Only its containers record that a static pod has already run.
        let finished = pod.is_terminal() && !spec::is_static(&pod) && !observed.is_alive();
        let trigger = restart_all::trigger(&pod, &observed).map(|container| &container.id);
        for container in observed.containers.iter().filter(|container| !container.may_run()) {
            let replaced = observed.latest(&container.name).is_some_and(|latest| latest.id != container.id);
            if finished || (replaced && trigger != Some(&container.id)) {
                remove_container(host, container).await;
            }
        }
    }
}

async fn remove_container(host: &Host, container: &RuntimeContainer) -> bool {
    if let Err(status) = host.runtime.remove_container(&container.id).await {
        warn!(error = %status.message(), container = container.id, "cannot remove a container");
        return false;
    }
    log_links::remove_with_log(&host.options, &container.id, container.log_path.clone().into()).await;
    // The file counts as the pod's storage, and each restart makes a new one.
    if let Some(file) = container.message_file.clone().filter(|file| is_own_message_file(&host.options, file)) {
        let removed = blocking::on_path(&file.clone(), move || volume::directories::remove_entry(&file)).await;
        if let Err(error) = removed {
            debug!(%error, container = container.id, "cannot remove a termination message");
        }
    }
    true
}

/// Whether the kubelet has made the file. A volume may be mounted in its place.
fn is_own_message_file(options: &Options, file: &Path) -> bool {
    let Ok(inner) = file.strip_prefix(paths::pod_directory(options, "")) else { return false };
    let parts: Vec<_> = inner.iter().collect();
    parts.len() == 4 && parts[1] == "containers" && parts.iter().all(|part| *part != "..")
}

async fn remove_sandbox(host: &Host, sandbox: &Sandbox) -> bool {
    let removed = host.runtime.remove_sandbox(&sandbox.id).await;
    removed
        .inspect_err(|status| warn!(error = %status.message(), sandbox = sandbox.id, "cannot remove a sandbox"))
        .is_ok()
}

pub async fn remove_logs(options: &Options, pod: &Pod) {
    let directory = paths::log_directory(options, pod);
    warn_if_logs_stay(blocking::on_path(&directory.clone(), move || tree::remove_tree(&directory)).await);
}

fn warn_if_logs_stay(removed: io::Result<()>) {
    if let Err(error) = removed {
        warn!(%error, "cannot remove a pod's logs");
    }
}

/// Removes the log directories of pods whose uids are not `known`, and the links into them.
pub async fn remove_orphaned_logs(options: &Options, known: HashSet<String>) {
    let own = options.clone();
    let remove = move || {
        remove_unknown_logs(&own, &known);
        Ok(())
    };
    warn_if_logs_stay(blocking::on_path(&options.pod_logs_dir, remove).await);
}

#[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
fn remove_unknown_logs(options: &Options, known: &HashSet<String>) {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries(&options.pod_logs_dir) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let [_namespace, _name, uid] = name.split('_').collect::<Vec<_>>()[..] else { continue };
        // The directory may be shared with other programs: only what is named like a pod's is ours.
        if spec::is_uid(uid) && !known.contains(uid) && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            warn_if_logs_stay(tree::remove_tree(&entry.path()));
        }
    }
    for link in entries(&options.container_logs_dir).map(|entry| entry.path()) {
        let Ok(target) = fs::read_link(&link) else { continue };
        // The log itself is missing for a moment during rotation; its directory is not.
        if target.starts_with(&options.pod_logs_dir)
            && target.parent().is_some_and(|directory| !directory.exists())
            && let Err(error) = fs::remove_file(&link)
        {
            debug!(%error, link = %link.display(), "cannot remove a log link");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_volume_is_not_taken_for_a_termination_message() {
        let options = Options { root_dir: "/k".into(), ..Options::default() };
        let is_own = |file: &str| is_own_message_file(&options, Path::new(file));
        assert!(is_own("/k/pods/u/containers/c/0badf00d"));
        for other in ["/data/u/containers/c/f", "/k/pods/u/volumes/plugin/v", "/k/pods/../containers/c/f"] {
            assert!(!is_own(other), "{other}");
        }
    }

    #[test]
    fn only_logs_of_unknown_pods_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let pods = root.path().join("pods");
        let links = root.path().join("containers");
        let options = Options { pod_logs_dir: pods.clone(), container_logs_dir: links.clone(), ..Options::default() };
        let kept = "a".repeat(32);
        let gone = "b".repeat(32);
        let names = [format!("n_p_{kept}"), format!("n_p_{gone}"), "my_own_notes".to_owned()];
        fs::create_dir(&links).unwrap();
        for name in &names {
            fs::create_dir_all(pods.join(name).join("c")).unwrap();
            symlink(pods.join(name).join("c/0.log"), links.join(name)).unwrap();
        }
        symlink("/elsewhere/c/0.log", links.join("foreign")).unwrap();
        remove_unknown_logs(&options, &HashSet::from([kept]));
        assert_eq!(names.each_ref().map(|name| pods.join(name).exists()), [true, false, true]);
        assert_eq!(names.each_ref().map(|name| links.join(name).is_symlink()), [true, false, true]);
        assert!(links.join("foreign").is_symlink());
    }
}
