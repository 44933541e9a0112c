//! Applies the informers' changes to the cache and the queue (upstream's `eventhandlers.go`).

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use api_client::{Client, Delta, Informer, Subscription, progress::Progress};
use api_types::{
    ApiObject, BuiltIn, Str,
    apps::{ReplicaSet, StatefulSet},
    core::{Namespace, Node, PersistentVolumeClaim, Pod, ReplicationController, Service},
    resource::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice},
    scheduling_v1alpha2::PodGroup,
    storage::VolumeAttachment,
};
use futures::future::select_all;
use tokio::time::Instant;
use tracing::error;

use super::Scheduler;
use crate::{
    cache::{Cache, NominatedPod},
    config::Options,
    framework::{DEFAULT_SCHEDULER_NAME, ObjectKey, PodInfo, parse_selector},
    plugins::{ClusterEvent, is_node_local, may_fit_now, should_requeue},
    preemption::is_being_preempted,
};

type AnyDelta = Delta<dyn ApiObject>;
type Handler = Arc<dyn Fn(&mut Scheduler, AnyDelta) + Send + Sync>;
/// An informer with its handler and the name of its resource.
type Source = (Informer<dyn ApiObject>, Handler, &'static str);

/// One subscription for each kind. Changes wait in the subscriptions' own bounded queues.
pub(super) struct Subscriptions {
    all: Vec<(Subscription<dyn ApiObject>, Handler)>,
    /// The kinds of `resource.k8s.io`, until all of them are listed. The cluster may not serve them, and slices without
    /// the claims would show allocated devices as free.
    devices: Vec<Source>,
    has_pod_groups: bool,
}

fn on<K: BuiltIn>(client: &Client, handler: fn(&mut Scheduler, &Delta<K>)) -> Source {
    (client.informer::<K>().erase(), Arc::new(move |scheduler, delta| handler(scheduler, &delta.downcast())), K::PLURAL)
}

impl Subscriptions {
    /// Starts the informers and waits for their first lists.
    pub(super) async fn synced(client: &Client, options: &Options, progress: &Progress) -> Self {
        let informers = [
            on(client, Scheduler::on_node),
            on(client, Scheduler::on_namespace),
            on::<Service>(client, |scheduler, delta| scheduler.cache.workloads.update_service(delta)),
            on::<ReplicaSet>(client, |scheduler, delta| {
                scheduler.cache.workloads.update_controller(delta, |set| parse_selector(set.spec.selector.as_ref()));
            }),
            on::<StatefulSet>(client, |scheduler, delta| {
                scheduler.cache.workloads.update_controller(delta, |set| parse_selector(set.spec.selector.as_ref()));
            }),
            on::<ReplicationController>(client, |scheduler, delta| {
                scheduler.cache.workloads.update_controller(delta, |controller| controller.spec.selector.to_selector());
            }),
            on(client, |scheduler, delta| scheduler.cache.disruption_budgets.update(delta)),
            on(client, |scheduler, delta| {
                scheduler.on_storage(delta, |cache, delta| cache.storage.volumes.update(delta))
            }),
            on(client, |scheduler, delta| {
                scheduler.on_storage(delta, |cache, delta| cache.storage.update_class(delta))
            }),
            on(client, |scheduler, delta| {
                scheduler.on_storage(delta, |cache, delta| cache.storage.update_csi_driver(delta))
            }),
            on(client, |scheduler, delta| scheduler.on_storage(delta, Cache::update_csi_node)),
            on(client, |scheduler, delta| {
                scheduler.on_storage(delta, |cache, delta| cache.storage.update_capacity(delta))
            }),
            on(client, Scheduler::on_attachment),
            on(client, Scheduler::on_claim),
            on(client, Scheduler::on_pod),
        ];
        let devices = vec![
            on(client, Scheduler::on_device_class),
            on(client, Scheduler::on_resource_slice),
            on(client, Scheduler::on_resource_claim),
        ];
        // An API server of an earlier version refuses the list of rules. Devices are allocated without them then.
        let applies_rules = options.profiles.iter().any(|profile| profile.applies_taint_rules);
        let taint_rules = applies_rules.then(|| on(client, Scheduler::on_taint_rule));
        informers.iter().for_each(|(informer, _, resource)| progress.needs(informer.clone(), resource));
        for (informer, ..) in devices.iter().chain(&taint_rules) {
            informer.synced_or_refused().await;
        }
        for (informer, ..) in &informers {
            informer.synced().await;
        }
        let sources = informers.into_iter().chain(taint_rules);
        let all = sources.map(|(informer, handler, _)| (informer.subscribe(), handler)).collect();
        Self { all, devices, has_pod_groups: false }
    }

    fn add_devices_if_listed(&mut self) {
        if self.devices.iter().all(|(informer, ..)| informer.has_synced()) {
            for (informer, handler, _) in std::mem::take(&mut self.devices) {
                self.all.push((informer.subscribe(), handler));
            }
        }
    }

    /// Subscribes to the informer of PodGroups, unless that has happened.
    pub(super) fn add_pod_groups(&mut self, informer: &Informer<PodGroup>) {
        if !std::mem::replace(&mut self.has_pod_groups, true) {
            let handler: Handler = Arc::new(|scheduler, delta| scheduler.on_pod_group(&delta.downcast()));
            self.all.push((informer.erase().subscribe(), handler));
        }
    }

    /// Applies all waiting changes.
    pub(super) fn drain(&mut self, scheduler: &mut Scheduler) {
        self.add_devices_if_listed();
        for (subscription, handler) in &mut self.all {
            while let Some(delta) = subscription.try_recv() {
                scheduler.handle(handler, delta);
            }
        }
    }

    /// Waits for a change of any kind. Cancelling the wait loses nothing.
    pub(super) async fn recv(&mut self) -> (Handler, AnyDelta) {
        if !self.devices.is_empty() {
            tokio::select! {
                change = next_change(&mut self.all) => return change,
                () = all_synced(&self.devices) => {}
            }
            self.add_devices_if_listed();
        }
        next_change(&mut self.all).await
    }
}

async fn all_synced(informers: &[Source]) {
    for (informer, ..) in informers {
        informer.synced().await;
    }
}

async fn next_change(all: &mut [(Subscription<dyn ApiObject>, Handler)]) -> (Handler, AnyDelta) {
    let (delta, index, _) = select_all(all.iter_mut().map(|(subscription, _)| Box::pin(subscription.recv()))).await;
    (all[index].1.clone(), delta)
}

impl Scheduler {
    /// A panic over one object must not end the scheduler, which would meet the object again after each restart.
    pub(super) fn handle(&mut self, handler: &Handler, delta: AnyDelta) {
        let object = delta.object().clone();
        if catch_unwind(AssertUnwindSafe(|| handler(self, delta))).is_err() {
            let kind = object.kind();
            let namespace = object.namespace();
            let name = object.name();
            error!(kind, namespace, name, "the event handler panicked");
        }
    }

    fn on_node(&mut self, delta: &Delta<Node>) {
        let Some(new) = &delta.new else {
            let name = delta.object().name();
            for pod in self.cache.node_index(name).into_iter().flat_map(|node| &self.cache.nodes()[node].pods) {
                self.cancel_pre_bind(&pod.key(), "the node was deleted");
            }
            self.cache.remove_node(name);
            return self.requeue_for(&ClusterEvent::NodeDeleted);
        };
        if let Some(node) = self.cache.set_node(new.clone()) {
            let has_new_labels_or_taints =
                delta.old.as_ref().is_none_or(|old| old.labels() != new.labels() || old.spec.taints != new.spec.taints);
            self.requeue_for(&ClusterEvent::NodeChanged { node, has_new_labels_or_taints });
        }
    }

    fn on_namespace(&mut self, delta: &Delta<Namespace>) {
        let labels = delta.new.as_ref().map(|namespace| namespace.labels());
        if self.cache.set_namespace_labels(&delta.object().metadata.name, labels) && delta.old.is_some() {
            self.requeue_for(&ClusterEvent::NamespaceLabelsChanged);
        }
    }

    fn on_storage<K>(&mut self, delta: &Delta<K>, update: fn(&mut Cache, &Delta<K>)) {
        update(&mut self.cache, delta);
        if delta.new.is_some() {
            self.requeue_for(&ClusterEvent::StorageChanged);
        }
    }

    fn on_attachment(&mut self, delta: &Delta<VolumeAttachment>) {
        self.cache.update_attachment(delta);
        if delta.new.is_none() {
            self.requeue_for(&ClusterEvent::VolumeAttachmentDeleted);
        }
    }

    fn on_claim(&mut self, delta: &Delta<PersistentVolumeClaim>) {
        self.cache.update_claim(delta);
        self.claim_waiters.notify(delta);
        if let Some(claim) = &delta.new {
            self.requeue_for(&ClusterEvent::ClaimChanged(&ObjectKey::of(&**claim)));
        }
    }

    fn on_device_class(&mut self, delta: &Delta<DeviceClass>) {
        if self.cache.update_device_class(delta) {
            self.queue.requeue_if(
                Instant::now(),
                |_| true,
                |_| true,
                |queued| !queued.pod.signature.requests.scalars.is_empty(),
            );
        }
        self.requeue_for(&ClusterEvent::DevicesChanged);
    }

    fn on_resource_slice(&mut self, delta: &Delta<ResourceSlice>) {
        self.cache.devices.pools.update(delta);
        self.requeue_for(&ClusterEvent::DevicesChanged);
    }

    fn on_taint_rule(&mut self, delta: &Delta<DeviceTaintRule>) {
        self.cache.devices.taint_rules.update(delta);
        // Only the end or the change of a rule can make a device available.
        if delta.old.as_ref().is_some_and(|old| delta.new.as_ref().is_none_or(|new| new.spec != old.spec)) {
            self.requeue_for(&ClusterEvent::DevicesChanged);
        }
    }

    fn on_resource_claim(&mut self, delta: &Delta<ResourceClaim>) {
        if self.cache.devices.update_claim(delta) {
            self.requeue_for(&ClusterEvent::DevicesChanged);
        } else if let Some(claim) = &delta.new
            && delta.old.as_ref().is_none_or(|old| old.status != claim.status)
        {
            self.requeue_for(&ClusterEvent::ResourceClaimChanged(&ObjectKey::of(&**claim)));
        }
    }

    fn on_pod_group(&mut self, delta: &Delta<PodGroup>) {
        let group = delta.object();
        let is_resized = |old: &Arc<PodGroup>| {
            delta.new.as_ref().is_some_and(|new| new.spec.scheduling_policy != old.spec.scheduling_policy)
        };
        if delta.old.as_ref().is_none_or(is_resized) {
            self.requeue_for(&ClusterEvent::PodGroupChanged(&ObjectKey::of(&**group)));
        }
    }

    fn on_pod(&mut self, delta: &Delta<Pod>) {
        let key = ObjectKey::of(&**delta.object());
        if delta.new.as_ref().is_none_or(|pod| pod.is_deleted() && pod.spec.node_name.is_empty()) {
            self.cancel_pre_bind(&key, "the pod was deleted");
        }
        // The shared informer has terminal pods too. They use no resources, so they count as deleted.
        match delta.new.as_ref().filter(|pod| !pod.is_terminal()) {
            Some(pod) if pod.spec.node_name.is_empty() => self.on_pending_pod(key, delta.old.as_deref(), pod),
            Some(pod) => self.on_assigned_pod(&key, pod),
            None => {
                self.remove_pending_pod(&key);
                self.remove_from_node(&key);
            }
        }
    }

    fn on_assigned_pod(&mut self, key: &ObjectKey, object: &Arc<Pod>) {
        let was_assumed = self.assumed_pods.contains_key(key);
        self.remove_pending_pod(key);
        let old = self.cache.pod(key);
        let pod = self.parser.parse(object.clone());
        let has_changed = self.cache.set_pod(pod.clone(), &object.spec.node_name);
        if has_changed && let Some((node, old)) = old {
            self.requeue_for(&ClusterEvent::AssignedPodRemoved(node, &old));
        }
        // The cache already has an assumed pod, but the pods that wait for it have not been retried.
        if has_changed || was_assumed {
            self.requeue_for(&ClusterEvent::AssignedPodAdded(&pod));
        }
    }

    fn on_pending_pod(&mut self, key: ObjectKey, old: Option<&Pod>, object: &Arc<Pod>) {
        if self.profile_index(object.spec.scheduler_name.non_empty().unwrap_or(DEFAULT_SCHEDULER_NAME)).is_none() {
            return;
        }
        let pod = self.parser.parse(object.clone());
        if let Some(assumed) = self.assumed_pods.get_mut(&key).filter(|assumed| assumed.pod.uid() == pod.uid()) {
            assumed.pod = pod;
            return;
        }
        if !pod.nominated_node_name().is_empty() {
            self.nominate(&pod, pod.nominated_node_name());
        } else if old.is_some_and(|old| !old.status.nominated_node_name.is_empty()) {
            self.clear_nomination(&key);
        }
        self.queue.add(pod, Instant::now());
    }

    fn remove_pending_pod(&mut self, key: &ObjectKey) {
        self.queue.remove(key);
        self.pre_binds.remove(key);
        if self.assumed_pods.remove(key).is_some() && self.assumed_pods.is_empty() {
            self.assumed_pods.shrink_to(super::WRITES_MAX as usize);
        }
        self.clear_nomination(key);
    }

    /// Removes an assigned or assumed pod from the cache.
    pub(super) fn remove_from_node(&mut self, key: &ObjectKey) {
        if let Some((node, pod)) = self.cache.remove_pod(key) {
            self.requeue_for(&ClusterEvent::AssignedPodRemoved(node, &pod));
        }
    }

    /// Holds resources for the pod on this node, and releases those on another one.
    pub(super) fn nominate(&mut self, pod: &Arc<PodInfo>, node_name: &Str) {
        let old = self.cache.remove_nomination(&pod.key());
        self.cache.nominate(NominatedPod { node_name: node_name.clone(), pod: pod.clone() });
        if let Some(old) = old.filter(|old| old.node_name != *node_name) {
            self.requeue_for_released(&old);
        }
    }

    /// Releases the resources that were held for a nominated pod.
    pub(super) fn clear_nomination(&mut self, key: &ObjectKey) {
        if let Some(nominated) = self.cache.remove_nomination(key) {
            self.requeue_for_released(&nominated);
        }
    }

    fn requeue_for_released(&mut self, nominated: &NominatedPod) {
        if let Some(node) = self.cache.node_index(&nominated.node_name) {
            self.requeue_for(&ClusterEvent::AssignedPodRemoved(node, &nominated.pod));
        }
    }

    pub(super) fn requeue_for(&mut self, event: &ClusterEvent<'_>) {
        let cache = &self.cache;
        let profiles = &self.options.profiles;
        let now = Instant::now();
        let profile = |pod: &PodInfo| profiles.iter().find(|profile| profile.name == pod.scheduler_name());
        let may_help = |plugins| event.may_help(plugins);
        self.queue.requeue_if(now, may_help, is_node_local, |queued| {
            let pod = &queued.pod;
            let plugins = queued.unschedulable_plugins;
            profile(pod).is_some_and(|profile| should_requeue(event, pod, plugins, profile, cache))
        });
        let Some(node) = event.node() else { return };
        // A nominated pod that does not fit after the last victim has left must preempt again.
        let was_last_victim = matches!(event, ClusterEvent::AssignedPodRemoved(_, pod) if is_being_preempted(pod))
            && !cache.nodes()[node].pods.iter().any(|pod| is_being_preempted(pod));
        for pod in &cache.nodes()[node].nominated_pods {
            if was_last_victim || profile(pod).is_some_and(|profile| may_fit_now(pod, node, profile, cache)) {
                self.queue.requeue_pod(&pod.key(), now);
            }
        }
    }
}
