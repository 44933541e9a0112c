//! Webhook conversions for the field manager, which needs the object in each manager's API version.
//!
//! The field manager is synchronous and cannot call a webhook. It records the first missing conversion, and runs again
//! once that has been fetched.

use schema::Object;

use super::{WriteContext, loopback::LoopbackClient};
use crate::{api::Status, loopback::View};

/// This limit keeps a non-deterministic webhook from making a write loop forever.
const CONVERSIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Conversions {
    cached: Vec<(Object, Object)>,
    missing: Option<(Object, String)>,
}

impl Conversions {
    pub fn get(&mut self, object: &Object, api_version: &str) -> Option<Object> {
        let found = self.cached.iter().find(|(from, to)| to["apiVersion"] == api_version && from == object);
        if found.is_none() && self.missing.is_none() {
            self.missing = Some((object.clone(), api_version.to_owned()));
        }
        found.map(|(_, to)| to.clone())
    }
}

impl WriteContext<'_> {
    pub(super) async fn with_conversions(&self, change: impl Fn() -> Result<Object, Status>) -> Result<Object, Status> {
        for _ in 0..CONVERSIONS_MAX {
            let changed = change();
            let Some((from, api_version)) = self.notes.conversions.lock().missing.take() else { return changed };
            let to = LoopbackClient(self.registry.clone()).convert(from.clone(), &api_version).await?;
            self.notes.conversions.lock().cached.push((from, to));
        }
        Err(Status::internal("the owners of fields cannot be followed through the conversion webhook"))
    }
}
