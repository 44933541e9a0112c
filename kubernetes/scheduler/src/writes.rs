//! What becomes of a decision: a binding, or the news that there is none.

use api_client::{DeleteOptions, Key, Kind, resource};
use schema::ObjectExt;
use serde_json::json;
use time::OffsetDateTime;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    cluster::Slot,
    decide::Failure,
    extender::Extender,
    metrics::METRICS,
    news::{Bound, Fault, News},
    plugin::{Plugin, PluginSet},
    pod_volumes::Bindings,
    preempt::Victims,
    queue::Queued,
    report,
    volume_binding::Binder,
    work::Scheduler,
};

/// An event's message is cut here.
const MESSAGE_MAX: usize = 1024;

impl Scheduler {
    /// The pod counts on its node from now on.
    pub fn bind(&mut self, queued: Queued, slot: Slot) {
        let node = self.node_name(slot);
        let number = self.profile_of(&queued.object).unwrap_or(0);
        let binds_volumes = self.options.profiles[number].rules.contains(Plugin::VolumeBinding);
        let bindings = if binds_volumes { self.decider.take_volumes(&queued.pod, slot) } else { Bindings::default() };
        let volume_binder = Binder {
            client: self.client.clone(),
            claims: self.claims.clone(),
            node: self.decider.cluster.nodes()[slot].object.clone().unwrap_or_default(),
            timeout: self.options.profiles[number].bind_timeout,
        };
        self.decider.cluster.place(queued.pod.clone(), &node);
        let (key, uid) = (queued.pod.key.clone(), queued.pod.uid.clone());
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"namespace": key.namespace, "name": key.name, "uid": uid},
            "target": {"kind": "Node", "name": node},
        });
        let (events, about) = (self.events[number].clone(), report::reference(&queued.pod));
        let profile = self.options.profiles[number].name.clone();
        let (attempts, since, start) = (queued.attempts, queued.since, Instant::now());
        let binds = |extender: &&Extender| extender.binds() && extender.is_interested(&queued.object);
        let binder = self.options.extenders.iter().find(binds).cloned();
        self.binding.insert(key.clone(), queued);
        let (client, news) = (self.client.clone(), self.news.clone());
        let writes = self.writes.clone();
        self.spawn(async move {
            let bind = async {
                // Volumes may take minutes; others go on meanwhile.
                if !bindings.volumes.is_empty() || !bindings.claims.is_empty() {
                    volume_binder.bind(&bindings).await.map_err(Fault::Volumes)?;
                }
                let _permit = writes.acquire().await;
                let (namespace, name) = (&key.namespace, &key.name);
                match binder {
                    Some(extender) => extender.bind(&about, &node).await.map_err(Fault::Extender),
                    None => {
                        client.create_subresource(&resource::PODS, namespace, name, "binding", &binding).await?;
                        Ok(())
                    }
                }
            };
            let result = bind.await;
            if result.is_ok() {
                METRICS.tried("scheduled", &profile, start.elapsed());
                METRICS.scheduled(attempts, since.elapsed());
                events.event(&about, Kind::Normal, "Scheduled", format!("Successfully assigned {key} to {node}"));
            }
            let _ = news.send(News::Bound(Bound { key, uid, node, result, bindings }));
        });
    }

    pub fn bound(&mut self, bound: Bound) {
        let Bound { key, uid, node, result, bindings } = bound;
        // The watch tells what becomes of a bound pod, and may have told it already.
        let Err(fault) = result else { return };
        self.decider.storage.forget(&bindings);
        if self.binding.get(&key).is_none_or(|queued| queued.pod.uid != uid) {
            return;
        }
        let Some(queued) = self.binding.remove(&key) else { return };
        self.forget(&key);
        if matches!(&fault, Fault::Bind(error) if error.is_not_found()) {
            info!(pod = %key, "the pod went before it was bound");
            return;
        }
        warn!(pod = %key, node, error = %fault, "not bound, trying again");
        self.fail(queued, "SchedulerError", &fault.to_string(), PluginSet::default(), None);
    }

    pub fn give_up(&mut self, queued: Queued, number: usize, failure: Failure) {
        METRICS.preemptions.inc();
        let key = queued.pod.key.clone();
        let mut nominated = (!failure.keeps_nomination).then(String::new);
        if let Some(victims) = failure.victims {
            let node = self.node_name(victims.slot);
            self.displace(&queued, number, &victims, &node);
            self.decider.nominated.insert(key, (node.clone(), queued.pod.clone()));
            nominated = Some(node);
        } else if nominated.is_some() {
            self.clear_nomination(&key);
        }
        let (message, by) = (failure.unfit.message(), failure.unfit.by);
        self.fail(queued, "Unschedulable", &message, by, nominated);
    }

    /// Sends the victims away, and lesser pods that had hoped for the same room.
    fn displace(&mut self, queued: &Queued, number: usize, victims: &Victims, node: &str) {
        METRICS.victims.observe(victims.pods.len() as f64);
        let hopes = self.decider.nominated.iter();
        let lesser = hopes.filter(|(_, (on, pod))| on == node && pod.priority < queued.pod.priority);
        let lesser: Vec<Key> = lesser.map(|(key, _)| key.clone()).collect();
        for key in lesser {
            let Some((_, pod)) = self.decider.nominated.remove(&key) else { continue };
            let client = self.client.clone();
            self.write(async move {
                let patch = report::status_patch(&pod.uid, json!({"nominatedNodeName": null}));
                if let Err(error) = client.patch_status(&resource::PODS, &key.namespace, &key.name, &patch).await {
                    info!(pod = %key, %error, "the nomination is not cleared");
                }
            });
        }
        for victim in victims.pods.iter().filter(|victim| !victim.is_ending).cloned() {
            let (client, events) = (self.client.clone(), self.events[number].clone());
            let text = format!("Preempted by pod {} on node {node}", queued.pod.uid);
            let patch = report::displaced(&victim.uid, &self.options.profiles[number].name, OffsetDateTime::now_utc());
            self.write(async move {
                let (namespace, name) = (&victim.key.namespace, &victim.key.name);
                let options = DeleteOptions { uid: Some(victim.uid.clone()), ..DeleteOptions::default() };
                let mut answer = client.patch_status(&resource::PODS, namespace, name, &patch).await;
                if answer.is_ok() {
                    answer = client.delete(&resource::PODS, namespace, name, &options).await;
                }
                match answer {
                    Ok(_) => events.event(&report::reference(&victim), Kind::Normal, "Preempted", text),
                    Err(error) if error.is_not_found() => {}
                    Err(error) => warn!(pod = %victim.key, %error, "not displaced"),
                }
            });
        }
    }

    /// Says why, and puts the pod back. `nominated`: where room is made for it, if that is new.
    pub fn fail(
        &mut self,
        queued: Queued,
        reason: &'static str,
        message: &str,
        by: PluginSet,
        nominated: Option<String>,
    ) {
        let object = queued.object.clone();
        let number = self.profile_of(&object).unwrap_or(0);
        self.events[number].event(&object, Kind::Warning, "FailedScheduling", cut(message));
        let result = if by.is_empty() && reason != "Unschedulable" { "error" } else { "unschedulable" };
        METRICS.tried(result, &self.options.profiles[number].name, queued.since.elapsed());
        self.queue.put_back(queued, by, Instant::now());
        let now = OffsetDateTime::now_utc();
        let Some(patch) = report::not_scheduled(&object, reason, message, nominated.as_deref(), now) else { return };
        let client = self.client.clone();
        self.write(async move {
            let written = client.patch_status(&resource::PODS, object.namespace(), object.name(), &patch).await;
            if let Err(error) = written
                && !error.is_not_found()
            {
                warn!(pod = %Key::of(&object), %error, "the pod's condition is not written");
            }
        });
    }

    /// Counts among the writes under way, also when there are too many for a moment.
    fn write(&mut self, request: impl Future<Output = ()> + Send + 'static) {
        let writes = self.writes.clone();
        self.spawn(async move {
            let _permit = writes.acquire().await;
            request.await;
        });
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(task);
    }
}

fn cut(message: &str) -> String {
    if message.len() <= MESSAGE_MAX {
        return message.to_owned();
    }
    const END: &str = " ...";
    let mut end = MESSAGE_MAX - END.len();
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{END}", &message[..end])
}
