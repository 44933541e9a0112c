//! Deletes old PodCertificateRequests (`certificates/cleaner/pcrcleaner.go`).

use api_client::Key;
use api_types::{ApiObject, certificates::PodCertificateRequest};
use time::{Duration, OffsetDateTime};

use crate::{
    objects::status::until,
    runner::{Controller, Plan, Planned, View, Watch, Write},
};

/// How long a request is kept, whatever its state. A kubelet that still waits for it makes a new one.
const TTL: Duration = Duration::minutes(15);

pub struct PodRequestCleaner;

impl Controller for PodRequestCleaner {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<PodCertificateRequest>().optional()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        if let Some(request) = view.by_key::<PodCertificateRequest>(key).filter(|request| !request.is_deleted())
            && let Some(created) = request.metadata.creation_timestamp
        {
            match until(created.datetime() + TTL, now) {
                Some(remaining) => plan.requeue_after(remaining),
                None => plan.write(Write::delete(&*request)),
            }
        }
        Ok(plan)
    }
}
