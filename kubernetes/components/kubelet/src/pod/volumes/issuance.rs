//! Gets and renews the certificate of one `podCertificate` source.
//!
//! Each certificate has a new key. The key exists only in this process and in the volume, which is a tmpfs, so a
//! restarted kubelet requests a new certificate, as upstream's does.

use std::{convert::Infallible, sync::Arc, time::Duration};

use api_client::Kind;
use api_types::{
    ApiObject, Shared,
    certificates::{PodCertificateRequest, PodCertificateRequestSpec, PodCertificateRequestStatus},
    core::{Pod, PodCertificateProjection, ServiceAccount},
    meta::{ObjectMeta, OwnerReference},
};
use pki::pod_key::{GenerateError, PodKey};
use rand::Rng;
use tokio::sync::{Mutex, Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::{
    blocking::Locks,
    host::Host,
    metrics::operations::CountedCertificate,
    time::Time,
    volume::certificates::{Credential, Error},
};

/// The shortest and the longest wait after a request that has led to no usable certificate.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(120));
/// Spreads the renewals of pods that started together. `beginRefreshAt` is at least twice as long before the expiry.
const REFRESH_JITTER: Duration = Duration::from_secs(5 * 60);
/// A renewal that takes longer is reported.
const OVERDUE_AFTER: Duration = Duration::from_secs(10 * 60);
/// Timers do not notice that the clock is set, or that the machine was suspended.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// By namespace. An RSA key takes seconds of CPU, so a namespace generates one key at a time.
static KEY_TURNS: Locks<Mutex<()>> = Locks::new();

type Current = Result<Arc<Credential>, Error>;

pub struct Issuance {
    current: watch::Receiver<Current>,
    _task: AbortOnDropHandle<()>,
}

impl Issuance {
    /// `changed` is notified when a certificate is issued or refused.
    pub fn start(
        host: Arc<Host>,
        pod: Arc<Pod>,
        source: Shared<PodCertificateProjection>,
        changed: Arc<Notify>,
    ) -> Self {
        let (sender, current) = watch::channel(Err(Error::NotIssued));
        let requester = Requester { host, pod, source, current: sender, changed };
        Self { current, _task: AbortOnDropHandle::new(host::task::spawn(requester.run())) }
    }

    /// The last certificate stays in use while it is being renewed.
    pub fn current(&self) -> Current {
        self.current.borrow().clone()
    }
}

/// Why a request is made again.
#[derive(Debug, thiserror::Error)]
enum Retry {
    #[error(transparent)]
    Key(#[from] GenerateError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("the node is not registered yet")]
    NoNode,
    #[error("while fetching service account: {0}")]
    ServiceAccount(api_client::Error),
    #[error("while creating PodCertificateRequest: {0}")]
    Create(api_client::Error),
    #[error("PodCertificateRequest {0} was deleted before a signer answered it")]
    Deleted(String),
}

#[derive(Clone, Copy)]
struct Validity {
    refresh_at: Time,
    not_after: Time,
}

enum Answer {
    Issued(Credential, Validity),
    /// The request was denied or has failed, which is final for the pod. It has the state for the metrics.
    Refused(&'static str, Error),
}

struct Requester {
    host: Arc<Host>,
    pod: Arc<Pod>,
    source: Shared<PodCertificateProjection>,
    current: watch::Sender<Current>,
    changed: Arc<Notify>,
}

impl Requester {
    async fn run(self) {
        let mut counted = CountedCertificate::new(&self.source.signer_name, "not_yet_issued");
        let mut delay = Duration::ZERO;
        let mut answer = self.obtain(&mut delay).await;
        loop {
            match answer {
                Answer::Issued(credential, validity) => {
                    counted.set("fresh");
                    self.publish(Ok(Arc::new(credential)));
                    // If this node's clock is far ahead, each new certificate is due at once, and the backoff stays.
                    if validity.refresh_at > Time::now() {
                        delay = Duration::ZERO;
                    }
                    sleep_until(validity.refresh_at).await;
                    answer = tokio::select! {
                        answer = self.obtain(&mut delay) => answer,
                        never = self.report_lateness(validity, &mut counted) => match never {},
                    };
                }
                Answer::Refused(state, error) => {
                    counted.set(state);
                    self.publish(Err(error));
                    // The source is counted until its pod is gone.
                    return std::future::pending().await;
                }
            }
        }
    }

    fn publish(&self, current: Current) {
        self.current.send_modify(|old| *old = current);
        self.changed.notify_one();
    }

    /// Makes requests until a signer answers one. `delay` is the backoff before the next request.
    async fn obtain(&self, delay: &mut Duration) -> Answer {
        let mut key = None;
        loop {
            tokio::time::sleep(*delay).await;
            *delay = (*delay * 2).clamp(BACKOFF.0, BACKOFF.1);
            let error = match self.attempt(&mut key).await {
                Ok(answer) => return answer,
                Err(error) => error,
            };
            warn!(%error, pod = self.pod.name(), namespace = self.pod.namespace(), "cannot get a certificate, retrying");
            self.current.send_modify(|current| {
                if current.is_err() {
                    *current = Err(Error::Retrying(error.to_string()));
                }
            });
        }
    }

    /// `key` is kept for the next attempt.
    async fn attempt(&self, key: &mut Option<PodKey>) -> Result<Answer, Retry> {
        let key = match key {
            Some(key) => key,
            None => key.insert(self.generate_key().await?),
        };
        let created = self.create_request(key).await?;
        let name = format!("{}/{}", created.namespace(), created.name());
        let requests = self.host.certificate_requests.hold();
        let mut changes = requests.subscribe();
        // From here on, a request that the cache lacks has been deleted.
        requests.reached(created.resource_version()).await;
        loop {
            let request = requests.get(created.namespace(), created.name()).filter(|it| it.uid() == created.uid());
            let request = request.ok_or_else(|| Retry::Deleted(name.clone()))?;
            if let Some(answer) = self.answer(&name, &request.status, key) {
                return Ok(answer);
            }
            changes.recv().await;
        }
    }

    #[allow(clippy::disallowed_methods, reason = "the call only computes, so it cannot hang")]
    async fn generate_key(&self) -> Result<PodKey, Retry> {
        let turn = KEY_TURNS.of(self.pod.namespace()).lock_owned().await;
        let key_type = self.source.key_type.clone();
        // The call keeps the turn, since it continues when the pod is deleted.
        let generate = move || {
            let _turn = turn;
            PodKey::generate(&key_type)
        };
        Ok(tokio::task::spawn_blocking(generate).await??)
    }

    async fn create_request(&self, key: &PodKey) -> Result<PodCertificateRequest, Retry> {
        let Self { host, pod, source, .. } = self;
        let node = host.node.borrow().clone().ok_or(Retry::NoNode)?;
        let account = host.client.api::<ServiceAccount>().get(pod.namespace(), &pod.spec.service_account_name).await;
        let account = account.map_err(Retry::ServiceAccount)?;
        let owner = OwnerReference {
            api_version: pod.api_version().into(),
            kind: pod.kind().into(),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
            ..OwnerReference::default()
        };
        let metadata = ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            generate_name: "req-".into(),
            owner_references: vec![owner].into(),
            ..ObjectMeta::default()
        };
        let spec = PodCertificateRequestSpec {
            signer_name: source.signer_name.clone(),
            pod_name: pod.metadata.name.clone(),
            pod_uid: pod.metadata.uid.clone(),
            service_account_name: account.metadata.name,
            service_account_uid: account.metadata.uid,
            node_name: node.metadata.name.clone(),
            node_uid: node.metadata.uid.clone(),
            max_expiration_seconds: source.max_expiration_seconds,
            stub_pkcs10_request: key.stub_request.clone().into(),
            unverified_user_annotations: source.user_annotations.clone(),
            ..PodCertificateRequestSpec::default()
        };
        let request = PodCertificateRequest { metadata, spec, ..PodCertificateRequest::default() };
        host.client.api().create(&request).await.map_err(Retry::Create)
    }

    /// `None` while the request is pending. A refusal becomes an event.
    fn answer(&self, name: &str, status: &PodCertificateRequestStatus, key: &PodKey) -> Option<Answer> {
        let condition = status.conditions.first()?;
        let (outcome, verb) = match condition.type_.as_str() {
            "Issued" => {
                let jitter = rand::rng().random_range(Duration::ZERO..REFRESH_JITTER);
                let refresh_at = Time::from_api(status.begin_refresh_at) + jitter;
                let validity = Validity { refresh_at, not_after: Time::from_api(status.not_after) };
                let credential = Credential::new(key.private_key.clone(), &status.certificate_chain);
                return Some(Answer::Issued(credential, validity));
            }
            "Denied" => ("denied", "was denied"),
            "Failed" => ("failed", "failed"),
            _ => return None,
        };
        let reason = condition.reason.to_string();
        let message = condition.message.to_string();
        let text = format!("PodCertificateRequest {name} {verb}, reason={reason:?}, message={message:?}");
        self.host.events.record(&*self.pod, Kind::Warning, &condition.type_, text);
        Some(Answer::Refused(outcome, Error::Refused { outcome, reason, message }))
    }

    /// Reports that the renewal is overdue, and then that the certificate has expired.
    async fn report_lateness(&self, validity: Validity, counted: &mut CountedCertificate) -> Infallible {
        let warn = |reason, message| self.host.events.record(&*self.pod, Kind::Warning, reason, message);
        sleep_until((validity.refresh_at + OVERDUE_AFTER).min(validity.not_after)).await;
        counted.set("overdue_for_refresh");
        warn("CertificateOverdueForRefresh", "PodCertificate refresh overdue");
        sleep_until(validity.not_after).await;
        counted.set("expired");
        warn("CertificateExpired", "PodCertificate expired");
        std::future::pending().await
    }
}

async fn sleep_until(time: Time) {
    while Time::now() < time {
        tokio::time::sleep(time.since(Time::now()).min(CLOCK_POLL_INTERVAL)).await;
    }
}
