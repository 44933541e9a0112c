//! The context of a write request, and the admission and storage steps that all verbs share.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use schema::Object;

use super::{Item, Registry, conversions, metadata, options::WriteOptions};
use crate::{
    admission::Admission,
    api::{Attributes, Operation, Status, User, shortened},
    authorization::{Action, Authorizer},
    budget::{self, Reserved},
    catalog::Resource,
    metrics::steps,
    storage::{At, Outcome, Storage, Stored, is_too_large},
};

/// The headers of a response have room for fewer and shorter warnings than these limits allow.
const WARNINGS_MAX: usize = 256;
const WARNING_BYTES_MAX: usize = 20 << 10;

/// The authorizer and the admission chain. The loopback client's writes skip both.
pub struct AccessControl {
    pub authorizer: Arc<Authorizer>,
    pub admission: Admission,
}

/// Per-request state, such as warnings for the client and annotations for the audit log.
#[derive(Debug, Default)]
pub struct RequestState {
    pub warnings: Mutex<Vec<String>>,
    pub annotations: Mutex<BTreeMap<String, String>>,
    /// The request body, or the object after a patch.
    pub body: Mutex<Bytes>,
    /// The time spent in admission.
    pub admission: Mutex<Duration>,
    /// When the request times out.
    pub(super) deadline: Option<Instant>,
    /// Strict decoding errors for a patch's duplicate fields.
    pub(super) duplicate_fields: Mutex<Vec<String>>,
    pub(super) conversions: Mutex<conversions::Conversions>,
}

impl RequestState {
    pub fn until(deadline: Option<Instant>) -> RequestState {
        RequestState { deadline, ..RequestState::default() }
    }

    pub fn warn(&self, warning: impl Into<String>) {
        let mut warnings = self.warnings.lock();
        let mut warning = warning.into();
        if warning.len() > WARNING_BYTES_MAX {
            warning = shortened(&warning, WARNING_BYTES_MAX).into();
        }
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

/// The context of a write request: user, target and options.
#[derive(Clone, Copy)]
pub struct WriteContext<'a> {
    pub registry: &'a Arc<Registry>,
    pub guard: Option<&'a AccessControl>,
    pub user: &'a Arc<User>,
    pub resource: &'a Arc<Resource>,
    /// Empty for the resource itself.
    pub subresource: &'a str,
    pub namespace: &'a str,
    /// Empty for a create.
    pub name: &'a str,
    pub options: &'a WriteOptions,
    pub notes: &'a RequestState,
}

/// The result of a create or update.
#[derive(Debug, Clone)]
pub struct Written {
    pub item: Item,
    pub created: bool,
}

impl WriteContext<'_> {
    pub(super) fn not_found(&self) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, self.name)
    }

    pub(super) fn conflict(&self, why: &str) -> Status {
        Status::conflict(&self.resource.group, &self.resource.plural, self.name, why)
    }

    pub fn modified(&self) -> Status {
        self.conflict("the object has been modified; please apply your changes to the latest version and try again")
    }

    /// Reserves the memory for decoding a stored value. A loopback write is a step of another request, which may hold
    /// reservations and locks, so it must not wait.
    pub(super) async fn reserve_for(&self, value: &[u8]) -> Reserved {
        if self.guard.is_some() { budget::reserve_for(value).await } else { None }
    }

    /// Reads the object to change, and charges it until the response. A deletecollection has been charged for a page,
    /// and would otherwise add up all that it deletes.
    pub(super) async fn read_current(&self, storage: &Storage, key: &str) -> Result<Option<Stored>, Status> {
        let is_charged = self.guard.is_some() && !self.options.is_for_collection;
        let bytes = |(found, _): &(Option<Stored>, i64)| {
            found.as_ref().filter(|_| is_charged).map_or(0, |found| found.value.len())
        };
        Ok(budget::read(|| storage.get(key, At::Newest), bytes).await?.0)
    }

    /// Checks a permission that a write needs in addition to that of the request itself.
    pub async fn authorize(&self, action: &Action<'_>) -> Result<(), Status> {
        let Some(guard) = self.guard else { return Ok(()) };
        let decision = guard.authorizer.authorize(self.user, action).await;
        if decision.allowed { Ok(()) } else { Err(action.forbidden(self.user, &decision.reason)) }
    }

    pub(super) fn attributes(&self, operation: Operation, object: Object, old: Option<Arc<Object>>) -> Attributes {
        let kind = match operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => "",
        };
        let mut options = serde_json::json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
        if self.options.dry_run {
            options["dryRun"] = serde_json::json!(["All"]);
        }
        for (name, value) in &self.options.given {
            options[name] = value.clone();
        }
        Attributes {
            user: self.user.clone(),
            operation,
            group: self.resource.group.to_string(),
            version: self.resource.version.to_string(),
            resource: self.resource.plural.to_string(),
            subresource: self.subresource.to_owned(),
            namespace: self.namespace.to_owned(),
            name: if self.options.is_for_collection { "" } else { self.name }.to_owned(),
            object,
            old_object: old,
            options: if operation == Operation::Connect { Object::Null } else { options },
            dry_run: self.options.dry_run,
            deadline: self.notes.deadline,
            warnings: Vec::new(),
            annotations: BTreeMap::new(),
        }
    }

    /// Runs admission for a CONNECT request, such as exec or proxy, which stores nothing.
    pub async fn connect(&self, object: Object) -> Result<(), Status> {
        let object = self.mutate(Operation::Connect, object, None).await?;
        self.validate(Operation::Connect, object, None).await.map(drop)
    }

    /// Runs admission for the creation of an object that is not stored, such as an Eviction or a Binding.
    pub(crate) async fn admit_create(&self, object: Object) -> Result<Object, Status> {
        let object = self.mutate(Operation::Create, object, None).await?;
        self.validate(Operation::Create, object, None).await
    }

    /// Runs admission for the update of a subresource with its own kind, such as Scale.
    pub(crate) async fn admit_update(&self, object: Object, old: &Arc<Object>) -> Result<Object, Status> {
        let object = self.mutate(Operation::Update, object, Some(old)).await?;
        self.validate(Operation::Update, object, Some(old)).await
    }

    /// Runs mutating admission.
    pub(crate) async fn mutate(
        &self,
        operation: Operation,
        object: Object,
        old: Option<&Arc<Object>>,
    ) -> Result<Object, Status> {
        let Some(guard) = self.guard else { return Ok(object) };
        let mut attributes = self.attributes(operation, object, old.cloned());
        if !self.options.is_patch {
            metadata::dedup_owners(&mut attributes.object, self.notes, "");
        }
        // Only webhooks can corrupt `managedFields`, so keep a copy only if there are any.
        let managed_fields =
            guard.admission.has_mutating_webhooks().then(|| attributes.object["metadata"]["managedFields"].clone());
        let began = Instant::now();
        let result = guard.admission.mutate(&mut attributes, self.options.is_post).await;
        steps::admission(true, &attributes, began, result.is_err());
        self.keep_notes(&mut attributes, began);
        result?;
        if let Some(before) = managed_fields {
            metadata::restore_invalid_managed_fields(&mut attributes.object, before, self.notes);
        }
        metadata::dedup_owners(&mut attributes.object, self.notes, " after mutating admission happens");
        Ok(attributes.object)
    }

    /// Runs validating admission.
    pub(crate) async fn validate(
        &self,
        operation: Operation,
        object: Object,
        old: Option<&Arc<Object>>,
    ) -> Result<Object, Status> {
        let Some(guard) = self.guard else { return Ok(object) };
        let mut attributes = self.attributes(operation, object, old.cloned());
        if attributes.name.is_empty() {
            attributes.name = schema::ObjectExt::name(&attributes.object).to_owned();
        }
        let began = Instant::now();
        let result = guard.admission.validate(&mut attributes).await;
        steps::admission(false, &attributes, began, result.is_err());
        self.keep_notes(&mut attributes, began);
        result.and_then(|()| budget::check()).map(|()| attributes.object)
    }

    fn keep_notes(&self, attributes: &mut Attributes, began: Instant) {
        *self.notes.admission.lock() += began.elapsed();
        attributes.warnings.drain(..).for_each(|warning| self.notes.warn(warning));
        self.notes.annotations.lock().append(&mut attributes.annotations);
    }

    /// Stores a value. If it is too large, retries without `managedFields`, unless the request is an apply.
    pub(super) async fn store_within_size_limit<F>(
        &self,
        value: Bytes,
        store: impl Fn(Bytes) -> F,
    ) -> Result<(Outcome, Bytes), Status>
    where
        F: Future<Output = Result<Outcome, Status>>,
    {
        let status = match store(value.clone()).await {
            Err(status) if !self.options.is_apply && is_too_large(&status) => status,
            outcome => return self.read_back(outcome?, value).await,
        };
        let mut object = self.resource.decode(&value, 0)?;
        metadata::of(&mut object).remove("managedFields").ok_or(status)?;
        let value = self.resource.encode(&mut object);
        self.read_back(store(value.clone()).await?, value).await
    }

    /// Reads a converted object back for the response, because a conversion webhook need not round-trip.
    pub(super) async fn read_back(&self, outcome: Outcome, value: Bytes) -> Result<(Outcome, Bytes), Status> {
        let conversion = self.resource.custom.as_ref().and_then(|custom| custom.conversion.as_ref());
        let (Outcome::Done(revision), Some(_)) = (&outcome, conversion) else { return Ok((outcome, value)) };
        let namespace = if self.resource.namespaced { self.namespace } else { "" };
        let read = Box::pin(self.registry.get(self.resource, namespace, self.name, At::Exactly(*revision))).await?;
        Ok((outcome, read.value))
    }

    pub(super) fn ttl_seconds(&self) -> i64 {
        let is_event = self.resource.built_in.is_some() && self.resource.plural == "events";
        if is_event { self.registry.config.event_seconds } else { 0 }
    }
}
