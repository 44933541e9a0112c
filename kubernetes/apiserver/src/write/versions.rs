//! The object in the versions that its fields' owners wrote in, where a webhook converts.
//!
//! What follows owners cannot wait for an answer. So it notes the first conversion that it lacks, and runs again when that
//! is there.

use schema::Object;

use super::Call;
use crate::{Status, View, inside::Inside};

/// A webhook that never gives the same answer twice must not keep a write going.
const ASKED_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Conversions {
    known: Vec<(Object, Object)>,
    lacking: Option<(Object, String)>,
}

impl Conversions {
    pub fn get(&mut self, object: &Object, api_version: &str) -> Option<Object> {
        let found = self.known.iter().find(|(from, to)| to["apiVersion"] == api_version && from == object);
        if found.is_none() && self.lacking.is_none() {
            self.lacking = Some((object.clone(), api_version.to_owned()));
        }
        found.map(|(_, to)| to.clone())
    }
}

impl Call<'_> {
    pub(super) async fn converting(&self, change: impl Fn() -> Result<Object, Status>) -> Result<Object, Status> {
        for _ in 0..ASKED_MAX {
            let changed = change();
            let Some((from, api_version)) = self.notes.conversions.lock().lacking.take() else { return changed };
            let to = Inside(self.registry.clone()).convert(from.clone(), &api_version).await?;
            self.notes.conversions.lock().known.push((from, to));
        }
        Err(Status::internal("the owners of fields cannot be followed through the conversion webhook"))
    }
}
