//! Gives a pod its devices, CPUs and memory, and takes them back.

use std::{collections::HashSet, sync::Arc};

use api_client::Kind;
use api_types::{ApiObject, core::Pod};
use tokio::time::{Instant, timeout_at};

use super::{
    ContainerEdits, Devices, Error,
    plan::{Answers, Question, Stop, plan},
    plugin::{self, Plugin},
    state::{Assignment, GRACE_PERIOD},
};

/// A pod asks a plugin again whenever the free devices have changed in the meantime, but not without end.
const MAX_QUESTIONS: usize = 1000;

impl Devices {
    /// Allocates for all containers of a new pod. A rejection is final, so it waits while the cause may pass: for a
    /// plugin that restarts, for force-deleted pods to stop, or until the pods that were deleted while the kubelet was
    /// down are known.
    ///
    /// After an error or a cancellation the pod may hold something until [`Self::release`].
    pub async fn admit(self: &Arc<Self>, pod: &Pod) -> Result<(), Error> {
        let deadline = Instant::now() + GRACE_PERIOD;
        let mut changed = self.changed.subscribe();
        let mut reported = false;
        loop {
            let expects_release = {
                let state = self.state.lock();
                state.has_stale_pods || !state.stopping.is_empty()
            };
            let Err(error) = self.allocate(pod, None).await else { return Ok(()) };
            if !(matches!(error, Error::PluginAbsent(_)) || (expects_release && error.is_shortage())) {
                return Err(error);
            }
            if !std::mem::replace(&mut reported, true) {
                self.events.record(pod, Kind::Warning, "AdmissionPostponed", error.to_string());
            }
            timeout_at(deadline, changed.changed()).await.map_err(|_| error)?.ok();
        }
    }

    /// Makes the container's devices ready for its start, and returns what it needs to use them. A container that was
    /// admitted by an earlier kubelet gets now what it lacks.
    pub async fn prepare(self: &Arc<Self>, pod: &Pod, container: &str) -> Result<ContainerEdits, Error> {
        self.allocate(pod, Some(container)).await?;
        let mut edits = ContainerEdits::default();
        for (_, resource, assignment) in self.assignments(pod.uid(), Some(container)) {
            if self.state.lock().resources.get(&resource).is_some_and(|resource| resource.needs_pre_start) {
                self.plugin(&resource)?.pre_start(assignment.devices.into_keys().collect()).await?;
            }
            plugin::add_edits(&mut edits, assignment.response.unwrap_or_default());
        }
        Ok(edits)
    }

    /// Until the pod is released, new pods that lack something wait instead of being rejected.
    pub(crate) fn expect_release(&self, uid: &str) {
        let mut state = self.state.lock();
        if state.pods.contains_key(uid) {
            state.stopping.insert(uid.to_owned());
        }
    }

    /// No container of the pod may be running.
    pub fn release(&self, uid: &str) {
        let mut state = self.state.lock();
        state.stopping.remove(uid);
        if state.pods.remove(uid).is_some() {
            self.changed.send_replace(());
        }
    }

    /// Releases what the checkpoints list for pods that no longer exist.
    pub(crate) fn release_all_except(&self, uids: &HashSet<String>) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.has_stale_pods) {
            state.pods.retain(|uid, _| uids.contains(uid));
            self.changed.send_replace(());
        }
    }

    /// The shared CPUs may have changed since the container's configuration was built.
    pub(crate) fn container_started(&self) {
        if self.managers.cpu.is_some() {
            self.changed.send_replace(());
        }
    }

    async fn allocate(self: &Arc<Self>, pod: &Pod, only: Option<&str>) -> Result<(), Error> {
        let mut answers = Vec::new();
        while let Some(question) = self.reserve(pod, only, &answers)? {
            let plugin = self.plugin(&question.resource)?;
            if answers.len() == MAX_QUESTIONS {
                return Err(plugin.error("ListAndWatch", "its devices change all the time"));
            }
            let preferred = plugin.preferred(&question).await?;
            answers.push((question, preferred));
        }
        for (container, resource, assignment) in self.assignments(pod.uid(), only) {
            if assignment.confirmed {
                continue;
            }
            let response = self.plugin(&resource)?.allocate(assignment.devices.keys().cloned().collect()).await?;
            if let Some(allocation) = self.state.lock().pods.get_mut(pod.uid()).and_then(|pod| pod.get_mut(&container))
            {
                allocation
                    .devices
                    .insert(resource, Assignment { response: Some(response), confirmed: true, ..assignment });
            }
        }
        if self.state.lock().pods.contains_key(pod.uid()) {
            self.save().await?;
        }
        Ok(())
    }

    /// Records the pod's plan, or returns what a plugin has to answer first.
    fn reserve(&self, pod: &Pod, only: Option<&str>, answers: &Answers) -> Result<Option<Question>, Error> {
        let mut state = self.state.lock();
        match plan(&self.managers, &state, pod, only, answers) {
            Ok(planned) if planned.is_empty() || state.pods.get(pod.uid()) == Some(&planned) => {}
            Ok(planned) => {
                state.pods.insert(pod.uid().to_owned(), planned);
                self.changed.send_replace(());
            }
            Err(Stop::Ask(question)) => return Ok(Some(question)),
            Err(Stop::Refuse(error)) => return Err(error),
        }
        Ok(None)
    }

    fn plugin(&self, resource: &str) -> Result<Plugin, Error> {
        Ok(self.state.lock().available(resource)?.1.clone())
    }

    /// The pod's assignments, or those of one container, each with its container's and its resource's name.
    fn assignments(&self, uid: &str, only: Option<&str>) -> Vec<(String, String, Assignment)> {
        let state = self.state.lock();
        let containers = state.pods.get(uid).into_iter().flatten();
        let mut found = Vec::new();
        for (container, allocation) in containers.filter(|(name, _)| only.is_none_or(|only| *name == only)) {
            found.extend(allocation.devices.clone().into_iter().map(|(name, one)| (container.clone(), name, one)));
        }
        found
    }
}
