//! What `rudder why` finds in a cluster or a namespace. The survey repeats in the background while a page is open.

use std::{collections::HashMap, iter, sync::Arc, time::Duration};

use api_client::Client;
use explain::{ObjectRef, RootCause, Scope, Survey};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    error::Error,
    feeds::{Feeds, State},
    health::Health,
    row::Row,
};

const PROBLEMS_MAX: usize = 50;
/// The objects that are named beside a problem.
const RELATED_MAX: usize = 8;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// A slow survey is an expensive one, so the pause after it is this multiple of its duration.
const PAUSE_FACTOR: u32 = 5;
/// Each of a survey's lists can take a minute to fail, and the former findings are shown until it ends.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a response waits for the first survey.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// A survey, in the form that the responses need.
pub struct Findings {
    /// The first root causes.
    pub problems: Vec<Value>,
    /// The number of all, and what was checked.
    pub survey: Value,
    reasons: Reasons,
}

/// The reason and the cause for each object that a cause names, by kind, and then by namespace and name.
type Reasons = HashMap<String, HashMap<(String, String), (&'static str, Arc<str>)>>;

impl Findings {
    fn new(survey: &Survey) -> Self {
        let mut reasons = Reasons::new();
        for cause in &survey.causes {
            let text: Arc<str> = cause.cause.as_str().into();
            for object in iter::once(&cause.object).chain(&cause.affected) {
                let of_kind = reasons.entry(object.kind.clone()).or_default();
                of_kind
                    .entry((object.namespace.clone(), object.name.clone()))
                    .or_insert_with(|| (cause.reason, text.clone()));
            }
        }
        Self {
            problems: survey.causes.iter().take(PROBLEMS_MAX).map(problem).collect(),
            survey: json!({
                "time": schema::time::now().unix_timestamp(),
                "healthy": survey.healthy,
                "total": survey.causes.len(),
                "warnings": survey.hints.iter().filter(|hint| hint.reason == "Warning").count(),
                "checked": survey.checked,
                "notChecked": survey.not_checked,
            }),
            reasons,
        }
    }

    /// Marks the rows that a cause names although their own status is fine, such as a Service without endpoints.
    /// They get the cause too: the object's own explanation may lack it, as when an Ingress names a wrong port.
    pub fn mark(&self, kind: &str, rows: &mut [Arc<Row>]) {
        let Some(reasons) = self.reasons.get(kind) else { return };
        for row in rows.iter_mut().filter(|row| !row.health.is_unhealthy()) {
            if let Some((reason, cause)) = reasons.get(&(row.id.namespace.clone(), row.id.name.clone())) {
                let cause = Some(cause.to_string());
                *row = Arc::new(Row { health: Health::Warn, status: (*reason).to_owned(), cause, ..Row::clone(row) });
            }
        }
    }
}

fn problem(cause: &RootCause) -> Value {
    let subject = subject(&cause.object, &cause.affected);
    let affected: Vec<&ObjectRef> = cause.affected.iter().filter(|object| *object != subject).collect();
    let shown = &affected[..affected.len().min(RELATED_MAX)];
    let origin = (cause.object != *subject).then_some(&cause.object);
    json!({
        "kind": subject.kind,
        "namespace": subject.namespace,
        "name": subject.name,
        "reason": cause.reason,
        "cause": cause.cause,
        "details": cause.details,
        "nextStep": cause.next_step,
        "origin": origin,
        "affected": shown,
        "affectedTotal": affected.len(),
    })
}

/// The object under which a cause is listed. Users know their Deployment better than its pod or its missing Secret.
fn subject<'a>(origin: &'a ObjectRef, affected: &'a [ObjectRef]) -> &'a ObjectRef {
    let workloads: Vec<&ObjectRef> = iter::once(origin)
        .chain(affected)
        .filter(|object| matches!(object.kind.as_str(), "Deployment" | "StatefulSet" | "DaemonSet" | "CronJob"))
        .collect();
    match (workloads.as_slice(), affected) {
        _ if origin.kind == "Node" => origin,
        (&[workload], _) => workload,
        (&[], [only]) => only,
        _ => origin,
    }
}

/// One survey for each namespace. The namespace is the feed's key, since the cluster's survey does not stand in for it.
#[derive(Default)]
pub struct Surveyor(Feeds<String, Arc<Findings>>);

impl Surveyor {
    /// The latest findings. It starts the survey, or keeps it running.
    pub async fn follow(&self, client: &Client, namespace: &str) -> State<Arc<Findings>> {
        let namespace = namespace.to_owned();
        let mut feed = self.0.get(&namespace, "", |state| repeat(client.clone(), Scope::namespace(&namespace), state));
        let first = timeout(FIRST_TIMEOUT, feed.wait_for(Option::is_some)).await;
        first.ok()?.ok()?.clone()
    }

    /// The latest findings of a running survey that covers the namespace.
    pub fn latest(&self, namespace: &str) -> Option<Arc<Findings>> {
        [namespace, ""].into_iter().find_map(|scope| self.0.peek(scope.to_owned(), "")?.ok())
    }

    /// Drops the findings and the surveys in progress. The next [`Self::follow`] starts anew.
    pub fn forget(&self) {
        self.0.clear();
    }
}

async fn repeat(client: Client, scope: Scope, state: watch::Sender<State<Arc<Findings>>>) {
    loop {
        let began = Instant::now();
        let findings = match timeout(SURVEY_TIMEOUT, explain::survey(&client, &scope)).await {
            Ok(Ok(survey)) => Ok(Arc::new(Findings::new(&survey))),
            Ok(Err(error)) => Err(Error::from(error)),
            Err(_) => Err(Error::new(StatusCode::GATEWAY_TIMEOUT, "the survey timed out")),
        };
        let pause = if findings.is_ok() { began.elapsed() * PAUSE_FACTOR } else { PAUSE_MIN };
        state.send_replace(Some(findings));
        // A survey also reads logs and compares with the clock, so no watch tells when its result changes.
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_listed_under_its_only_workload_or_victim() {
        let object = |text: &str| {
            let (kind, name) = text.split_once('/').unwrap();
            ObjectRef { kind: kind.into(), namespace: "shop".into(), name: name.into() }
        };
        for (origin, affected, expected) in [
            ("Pod/a", "Service/a Deployment/a Pod/b", "Deployment/a"),
            ("Deployment/a", "Service/a", "Deployment/a"),
            ("Service/gone", "Ingress/front", "Ingress/front"),
            ("Service/typo", "", "Service/typo"),
            ("Secret/shared", "Deployment/a StatefulSet/b", "Secret/shared"),
            ("Node/m1", "Deployment/a", "Node/m1"),
        ] {
            let affected: Vec<ObjectRef> = affected.split_whitespace().map(object).collect();
            assert_eq!(*subject(&object(origin), &affected), object(expected));
        }
    }
}
