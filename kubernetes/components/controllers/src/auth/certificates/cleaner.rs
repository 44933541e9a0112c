//! Deletes old certificate signing requests (`certificates/cleaner/cleaner.go`).

use api_client::Key;
use api_types::certificates::{CertificateSigningRequest, RequestConditionType};
use time::{Duration, OffsetDateTime};

use crate::{
    objects::status::until,
    runner::{Controller, Plan, Planned, View, Watch, Write},
};

/// How long a request is kept after it was issued, was denied or failed.
const FINISHED_TTL: Duration = Duration::HOUR;
/// How long a request may wait for approval, or for its certificate.
const PENDING_TTL: Duration = Duration::DAY;

pub struct RequestCleaner;

impl Controller for RequestCleaner {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<CertificateSigningRequest>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        if let Some(csr) = view.by_key::<CertificateSigningRequest>(key)
            && let Some(expiration) = expiration(&csr)
        {
            match until(expiration, now) {
                Some(remaining) => plan.requeue_after(remaining),
                None => plan.write(Write::delete(&*csr)),
            }
        }
        Ok(plan)
    }
}

fn expiration(csr: &CertificateSigningRequest) -> Option<OffsetDateTime> {
    let conditions = &csr.status.conditions;
    let rejected = conditions.find(RequestConditionType::Denied).or(conditions.find(RequestConditionType::Failed));
    let (since, ttl) = match (rejected, conditions.find(RequestConditionType::Approved)) {
        (Some(rejected), _) => (rejected.last_update_time, FINISHED_TTL),
        (None, Some(approved)) if csr.status.certificate.is_empty() => (approved.last_update_time, PENDING_TTL),
        (None, Some(approved)) => (approved.last_update_time, FINISHED_TTL),
        (None, None) => (csr.metadata.creation_timestamp, PENDING_TTL),
    };
    Some(since?.datetime() + ttl)
}
