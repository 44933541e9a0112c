//! How an object changes. The same seven steps for every resource and verb:
//!
//! ```text
//!  current object ─> the change ─> defaults ─> mutating admission ─> the resource's rules ─> validating admission ─> transaction
//!        ^                                                                                                              │
//!        └────────────────────────── somebody was faster: with what is there now ───────────────────────────────────────┘
//! ```

mod create;
mod delete;
pub mod metadata;
pub mod patch;
pub mod sent;
mod update;
mod versions;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
pub use create::create;
pub use delete::{DeleteOptions, Deleted, delete, is_permanent};
use parking_lot::Mutex;
pub use patch::Patch;
use schema::Object;
pub use update::{Change, check_name, update};

use crate::{
    Action, Admission, Authorizer, Status, User,
    admission::{Attributes, Operation},
    catalog::Resource,
    http::query::WriteOptions,
    metrics::steps,
    registry::{Item, Registry},
    storage::{At, Outcome, too_large},
};

/// Who stands before the store. What the server itself writes passes nobody.
pub struct Guard {
    pub authorizer: Arc<Authorizer>,
    pub admission: Admission,
}

/// What the client and the audit log learn besides the answer.
#[derive(Debug, Default)]
pub struct Notes {
    pub warnings: Mutex<Vec<String>>,
    pub annotations: Mutex<BTreeMap<String, String>>,
    /// The object that the client has sent, or that its patch has made.
    pub body: Mutex<Bytes>,
    /// How long admission has taken.
    pub admission: Mutex<Duration>,
    /// When the client gets a timeout in place of an answer.
    deadline: Option<Instant>,
    /// Fields that a patch has twice.
    doubled: Mutex<Vec<String>>,
    conversions: Mutex<versions::Conversions>,
}

impl Notes {
    pub fn until(deadline: Option<Instant>) -> Notes {
        Notes { deadline, ..Notes::default() }
    }

    pub fn warn(&self, warning: impl Into<String>) {
        let (mut warnings, warning) = (self.warnings.lock(), warning.into());
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

/// A write: who, what, where, how.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub registry: &'a Arc<Registry>,
    pub guard: Option<&'a Guard>,
    pub user: &'a Arc<User>,
    pub resource: &'a Arc<Resource>,
    /// Empty for the resource itself.
    pub subresource: &'a str,
    pub namespace: &'a str,
    /// Empty for a create.
    pub name: &'a str,
    pub options: &'a WriteOptions,
    pub notes: &'a Notes,
}

/// What a write has left.
#[derive(Debug, Clone)]
pub struct Written {
    pub item: Item,
    pub created: bool,
}

impl Call<'_> {
    fn not_found(&self) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, self.name)
    }

    fn conflict(&self, why: &str) -> Status {
        Status::conflict(&self.resource.group, &self.resource.plural, self.name, why)
    }

    pub fn modified(&self) -> Status {
        self.conflict("the object has been modified; please apply your changes to the latest version and try again")
    }

    /// For what a write needs besides the right to make the request.
    pub async fn authorize(&self, action: &Action<'_>) -> Result<(), Status> {
        let Some(guard) = self.guard else { return Ok(()) };
        let decision = guard.authorizer.authorize(self.user, action).await;
        if decision.allowed { Ok(()) } else { Err(action.forbidden(self.user, &decision.reason)) }
    }

    fn attributes(&self, operation: Operation, object: Object, old: Option<Arc<Object>>) -> Attributes {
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

    /// Asks admission whether somebody may do what stores nothing: a stream into a container, a proxied request.
    pub async fn connect(&self, object: Object) -> Result<(), Status> {
        let object = self.mutate(Operation::Connect, object, None).await?;
        self.validate(Operation::Connect, object, None).await.map(drop)
    }

    /// The same for what is created only to be carried out: an eviction, a binding.
    pub async fn admit_create(&self, object: Object) -> Result<Object, Status> {
        let object = self.mutate(Operation::Create, object, None).await?;
        self.validate(Operation::Create, object, None).await
    }

    /// The same for what only stands for a part of an object: a scale.
    pub async fn admit_update(&self, object: Object, old: &Arc<Object>) -> Result<Object, Status> {
        let object = self.mutate(Operation::Update, object, Some(old)).await?;
        self.validate(Operation::Update, object, Some(old)).await
    }

    /// Lets admission complete the object.
    async fn mutate(&self, operation: Operation, object: Object, old: Option<&Arc<Object>>) -> Result<Object, Status> {
        let Some(guard) = self.guard else { return Ok(object) };
        let mut attributes = self.attributes(operation, object, old.cloned());
        if !self.options.is_patch {
            metadata::dedup_owners(&mut attributes.object, self.notes, "");
        }
        // Only what comes from elsewhere can spoil them.
        let owners =
            guard.admission.has_mutating_webhooks().then(|| attributes.object["metadata"]["managedFields"].clone());
        let began = Instant::now();
        let judged = guard.admission.mutate_request(&mut attributes, self.options.is_post).await;
        steps::admission(true, &attributes, began, judged.is_err());
        self.keep_notes(&mut attributes, began);
        judged?;
        if let Some(before) = owners {
            metadata::restore_spoiled_owners(&mut attributes.object, before, self.notes);
        }
        metadata::dedup_owners(&mut attributes.object, self.notes, " after mutating admission happens");
        if self.resource.custom.is_some() && attributes.object["kind"] == *self.resource.kind {
            // A webhook may have added what the definition does not have.
            schema::custom::prune(&mut attributes.object, &self.resource.schema);
            schema::custom::coerce_embedded(&mut attributes.object, &self.resource.schema)
                .map_err(|why| Status::internal(&why))?;
        }
        Ok(attributes.object)
    }

    /// Lets admission judge the object.
    async fn validate(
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
        let judged = guard.admission.validate(&mut attributes).await;
        steps::admission(false, &attributes, began, judged.is_err());
        self.keep_notes(&mut attributes, began);
        judged.map(|()| attributes.object)
    }

    fn keep_notes(&self, attributes: &mut Attributes, began: Instant) {
        *self.notes.admission.lock() += began.elapsed();
        attributes.warnings.drain(..).for_each(|warning| self.notes.warn(warning));
        self.notes.annotations.lock().append(&mut attributes.annotations);
    }

    /// Stores a value. One that is too large with the owners of its fields goes without them, unless it was applied.
    async fn fitted<F>(&self, value: Bytes, store: impl Fn(Bytes) -> F) -> Result<(Outcome, Bytes), Status>
    where
        F: Future<Output = Result<Outcome, Status>>,
    {
        let status = match store(value.clone()).await {
            Err(status) if !self.options.is_apply && status.message == too_large().message => status,
            outcome => return self.as_read(outcome?, value).await,
        };
        let mut object = self.resource.decode(&value, 0)?;
        metadata::of(&mut object).remove("managedFields").ok_or(status)?;
        let value = self.resource.encode(&mut object);
        self.as_read(store(value.clone()).await?, value).await
    }

    /// A write is answered with what a read would show: a webhook need not convert back to the same.
    async fn as_read(&self, outcome: Outcome, value: Bytes) -> Result<(Outcome, Bytes), Status> {
        let conversion = self.resource.custom.as_ref().and_then(|custom| custom.conversion.as_ref());
        let (Outcome::Done(revision), Some(_)) = (&outcome, conversion) else { return Ok((outcome, value)) };
        let namespace = if self.resource.namespaced { self.namespace } else { "" };
        let read = Box::pin(self.registry.get(self.resource, namespace, self.name, At::Exactly(*revision))).await?;
        Ok((outcome, read.value))
    }

    fn ttl_seconds(&self) -> i64 {
        if self.resource.plural == "events" { self.registry.config.event_seconds } else { 0 }
    }
}
