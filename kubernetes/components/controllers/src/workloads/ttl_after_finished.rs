//! Deletes finished Jobs after their `ttlSecondsAfterFinished` (`pkg/controller/ttlafterfinished/`).

use api_client::{DeleteOptions, Key};
use api_types::{ApiObject, batch::Job};
use time::{Duration, OffsetDateTime};

use crate::{
    objects::status::until,
    runner::{Controller, Plan, Planned, View, Watch, Write},
    workloads::job::finished_condition,
};

pub struct TtlAfterFinished;

impl Controller for TtlAfterFinished {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<Job>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(expiry) = view.by_key::<Job>(key).and_then(|job| expires_at(&job)) else { return Ok(plan) };
        if let Some(left) = until(expiry, now) {
            plan.requeue_after(left);
            return Ok(plan);
        }
        // The cache may not show yet that the TTL was extended.
        let live = view.get_live::<Job>(&key.namespace, &key.name)?;
        if let Some(job) = live.filter(|job| expires_at(job).is_some_and(|expiry| expiry <= now)) {
            let options = DeleteOptions { propagation: Some("Foreground"), ..DeleteOptions::default() };
            plan.write(Write::delete_with(&*job, options));
        }
        Ok(plan)
    }
}

fn expires_at(job: &Job) -> Option<OffsetDateTime> {
    let seconds = job.spec.ttl_seconds_after_finished.filter(|_| !job.is_deleted())?;
    Some(finished_condition(job)?.last_transition_time?.datetime() + Duration::seconds(seconds.into()))
}
