//! Deletes expired bootstrap tokens (`bootstrap/tokencleaner.go`).

use api_client::Key;
use api_types::core::Secret;
use time::OffsetDateTime;

use super::secret::{bootstrap_tokens, expiration, is_bootstrap_token};
use crate::{
    objects::status::until,
    runner::{Controller, Plan, Planned, View, Watch, Write},
};

pub struct TokenCleaner;

impl Controller for TokenCleaner {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<Secret>().with_selection(bootstrap_tokens())]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        if let Some(secret) = view.by_key::<Secret>(key).filter(|secret| is_bootstrap_token(secret))
            && let Some(expiration) = expiration(&secret)
        {
            match until(expiration, now) {
                Some(remaining) => plan.requeue_after(remaining),
                None => plan.write(Write::delete(&*secret)),
            }
        }
        Ok(plan)
    }
}
