//! Explains why an object is not healthy, or whether a pod reaches a Service. `rudder why` and the console show it.
//!
//! ```text
//! Target ──kinds──> object ──> its kind's check ──> the checks of what it depends on ──> Explanation
//! ```
//!
//! | module | job |
//! |---|---|
//! | `verdict`, `survey` | the answer for one object; that for all objects, grouped by root cause |
//! | `severity` | which findings are problems, and which are hints |
//! | `object`, `conditions` | selects the check for a kind, and adds Warning events; the check of all other kinds |
//! | `webhook`, `binding`, `budget` | admission webhooks, role bindings and disruption budgets |
//! | `configuration` | manifests and settings that Rudder refuses |
//! | `deletion`, `namespace` | finalizers, and what keeps a namespace from going away |
//! | `traffic` | Services, Ingresses, routes, URLs, and connections through NetworkPolicies |
//! | `workloads` | Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs and CronJobs; rollouts; pods that admission refuses |
//! | `pod` | scheduling, references, images, crashes and probes; groups pods with the same problem |
//! | `claim`, `node` | PersistentVolumeClaims and Nodes |
//! | `machine`, `stranded` | nodes that do not report, and their pods; the way out for their volumes |
//! | `disk` | full disks, and the claims that fill them |
//! | `failing_parts` | what a node keeps retrying, and the pods and Services that it affects |
//! | `overview` | the nodes that are not Ready or have failing parts, read once |
//! | `reader`, `kinds`, `events` | cached reads; kubectl's names of kinds; an object's events |
//! | `question`, `explanation`, `text` | the input, the output, and the wording that checks share |
//!
//! Invariants:
//! - It changes nothing, and reads with the caller's client. A read that fails is listed in `not_checked`, and the
//!   checks go on with what the status and the events say.
//! - A finding is a fact that holds now. Anything else goes to `Reader::hint`, which `healthy` does not depend on.
//! - No summary says "no problem found" while a hint quotes a current Warning event or a refused request.
//! - A user's program is contacted only for a question about that connection or URL.
//! - No text of an explanation has control characters, or is taken from a Secret's data.
//! - The number of requests is bounded, however many pods an object has.

// The checks are deeply nested futures.
#![recursion_limit = "256"]

mod binding;
mod budget;
mod claim;
mod conditions;
mod configuration;
mod deletion;
mod disk;
mod events;
mod explanation;
mod failing_parts;
mod kinds;
mod machine;
mod namespace;
mod node;
mod object;
mod overview;
mod pod;
mod question;
mod reader;
mod severity;
mod stranded;
mod survey;
mod text;
mod traffic;
mod verdict;
mod webhook;
mod workloads;

use api_client::Client;
pub use explanation::{Explanation, Finding, ObjectRef};
use futures::FutureExt as _;
pub use question::{Connection, Target};
pub use survey::{RootCause, Scope, Survey};
pub use text::printable;

/// Why there is no explanation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The question is malformed, or does not fit the objects.
    #[error("{0}")]
    Invalid(String),
    #[error("the server has no kind {0:?}; `kubectl api-resources` lists the kinds")]
    UnknownKind(String),
    #[error("{0} does not exist")]
    NotFound(ObjectRef),
    /// The object itself cannot be read: it is forbidden, or the server does not answer.
    #[error("{0}")]
    Api(api_client::Error),
}

impl Error {
    /// The error of a read of `object`.
    fn reading(object: ObjectRef, error: api_client::Error) -> Self {
        if error.is_not_found() { Self::NotFound(object) } else { Self::Api(error) }
    }
}

/// Follows the chain from an object to the root causes of its problems. With `connects` it tries a Node's kubelet and
/// pod network where the caller may use the API server's proxy. `url` is requested once, from this machine.
pub async fn explain(
    client: &Client,
    target: &Target,
    connects: bool,
    url: Option<&str>,
) -> Result<Explanation, Error> {
    verdict::explain(client, target, connects, url).boxed().await
}

/// Says whether a new connection from a pod reaches the endpoints of a Service, and what stops it. It sends no packet,
/// except that with `connects` the API server connects to the endpoints where the caller may use its proxy.
pub async fn explain_connection(
    client: &Client,
    connection: &Connection,
    connects: bool,
) -> Result<Explanation, Error> {
    traffic::connection::explain(client, connection, connects).boxed().await
}

/// Lists everything that is broken, grouped by root cause. It fails only if the server does not answer.
pub async fn survey(client: &Client, scope: &Scope) -> Result<Survey, Error> {
    survey::survey(client, scope).boxed().await
}
