//! The REST handlers: get, list, watch, create, update, patch, delete and deletecollection.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{Response, header};
use rand::Rng;
use schema::{Object, ObjectExt};
use serde_json::json;
use streams::Framing;

use super::{
    RequestContext,
    body::{self, Body},
    components, decode,
    document::document,
    encode::Encoder,
    list,
    negotiate::{EndpointRestrictions, Media, unsupported},
    new_definitions, pod_networks, route, watch_gzip,
};
use crate::{
    api::{Status, Verb, paths},
    budget,
    catalog::Resource,
    http::{
        state::Server,
        subresources,
        watch::{self, Start},
    },
    registry::{
        self, Change, DeleteOptions, Deleted, Item, WriteContext, Written, corrupt,
        list::{Detail, ListResult},
        options::{ListOptions, WriteOptions},
        patch::{self, APPLY},
        selection::SelectionPredicate,
        strategies::custom_resource_definition::TERMINATING_MESSAGE,
        unreadable::{Salvaged, at_key},
    },
    storage::{At, Stored, too_new},
};

pub async fn serve(server: &Arc<Server>, context: &RequestContext, body: Body) -> Result<Response<Body>, Status> {
    let info = &context.target.info;
    let is_pod_networks = pod_networks::is_requested(info);
    if !is_pod_networks {
        new_definitions::wait(&server.registry, info).await?;
    }
    let catalog = server.registry.catalog();
    let found = match is_pod_networks {
        true => catalog.find("", "v1", "pods"),
        false => catalog.find(&info.group, &info.version, &info.resource),
    };
    let Some(resource) = found else {
        return route::unknown(&catalog, &info.group);
    };
    if is_pod_networks {
        pod_networks::check(context, resource)?;
    }
    route::check(&context.target, resource)?;
    if !resource.deprecation.is_empty() {
        context.notes.warn(resource.deprecation.as_ref());
    }
    let request = Request { server, context, resource };
    if let Some(subresource) = resource.subresource(&info.subresource) {
        return subresources::serve(&request, subresource, body).await;
    }
    if info.verb == Verb::Create && resource.custom.as_ref().is_some_and(|custom| custom.is_terminating) {
        return Err(Status::new(405, "MethodNotAllowed", TERMINATING_MESSAGE));
    }
    match info.verb {
        _ if resource.is("", "componentstatuses") => components::serve(&request).await,
        Verb::Get => request.get().await,
        Verb::List => request.list().await,
        Verb::Watch => request.watch().await,
        Verb::Create if resource.stored.is_none() => subresources::create_virtual(&request, body).await,
        Verb::Create => request.create(body).await,
        Verb::Update => request.update(body).await,
        Verb::Patch => request.patch(body).await,
        Verb::Delete => request.delete(body).await,
        Verb::DeleteCollection => request.delete_collection(body).await,
        Verb::Post | Verb::Put | Verb::Head | Verb::Options => Err(route::method_not_allowed()),
    }
}

/// A request for one resource.
pub struct Request<'a> {
    pub server: &'a Arc<Server>,
    pub context: &'a RequestContext,
    pub resource: &'a Arc<Resource>,
}

/// The concurrency of deletecollection. Concurrent deletes share the store's fsyncs.
const DELETE_CONCURRENCY: usize = 16;
/// The most that deletecollection keeps for its response. Beyond it, the response is a `Status`.
const DELETED_BYTES_MAX: usize = 16 << 20;
/// Longer selectors are costly to match against a whole list.
const SHARED_SELECTOR_BYTES_MAX: usize = 1024;

impl<'a> Request<'a> {
    pub fn encoder(&self, stream: bool) -> Result<Encoder, Status> {
        // Resources that cannot be listed, such as access reviews, have no table.
        let tables = self.resource.has_verb("list");
        let offer = EndpointRestrictions {
            protobuf: self.resource.built_in.is_some(),
            stream,
            tables,
            ..EndpointRestrictions::OBJECT
        };
        let encoder = Encoder::new(self.resource.clone(), self.context.accepted(offer)?, &self.context.query)?;
        Ok(if pod_networks::is_requested(&self.context.target.info) { encoder.of_pod_networks() } else { encoder })
    }

    /// Returns the objects' namespace; empty for cluster-scoped resources, including Namespaces.
    pub fn namespace(&self) -> &'a str {
        if self.resource.namespaced { &self.context.target.info.namespace } else { "" }
    }

    pub fn call(&self, options: &'a WriteOptions) -> WriteContext<'a> {
        let info = &self.context.target.info;
        WriteContext {
            registry: &self.server.registry,
            guard: Some(&self.server.guard),
            user: &self.context.user,
            resource: self.resource,
            subresource: &info.subresource,
            // This is also set for a Namespace, because admission needs its name here.
            namespace: &info.namespace,
            name: &info.name,
            options,
            notes: &self.context.notes,
        }
    }

    pub fn options(&self, kind: &str, is_apply: bool) -> Result<WriteOptions, Status> {
        WriteOptions::read(&self.context.query, kind, self.context.header(header::USER_AGENT), is_apply)
    }

    async fn get(&self) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        if self.context.query.flag("export") == Some(true) {
            return Err(Status::bad_request("the export parameter, deprecated since v1.14, is no longer supported"));
        }
        let version = self.context.query.text("resourceVersion");
        let context = registry::list::revision(version)?;
        let at = if version == "0" { At::Any } else { At::Newest };
        let key = self.resource.key(self.namespace(), &self.context.target.info.name);
        let storage = self.server.registry.storage_for(self.resource);
        let bytes = |(found, _): &(Option<Stored>, i64)| found.as_ref().map_or(0, |found| found.value.len());
        let explain = |status| Box::pin(corrupt::explain_get(&self.server.registry, self.resource, &key, status));
        let (found, revision) = match budget::read(|| storage.get(&key, at), bytes).await {
            Ok(read) => read,
            Err(status) => return Err(explain(status).await),
        };
        if context > revision {
            return Err(too_new(context, revision));
        }
        let group = &self.resource.group;
        let plural = &self.resource.plural;
        let found = found.ok_or_else(|| Status::not_found(group, plural, &self.context.target.info.name))?;
        match self.item(200, &encoder, &found.into()).await {
            Ok(response) => Ok(response),
            Err(status) => Err(explain(status).await),
        }
    }

    pub fn answer(&self, code: u16, encoder: &Encoder, bytes: Bytes) -> Result<Response<Body>, Status> {
        Ok(body::packed(&self.context.parts.headers, code, &encoder.accepted.content_type(false), bytes))
    }

    /// Responds with a stored object.
    pub async fn item(&self, code: u16, encoder: &Encoder, item: &Item) -> Result<Response<Body>, Status> {
        budget::offload_for(encoder.cost(&item.value)).await;
        self.answer(code, encoder, encoder.item(item)?)
    }

    pub async fn written(&self, encoder: &Encoder, written: &Written) -> Result<Response<Body>, Status> {
        self.item(if written.created { 201 } else { 200 }, encoder, &written.item).await
    }

    async fn selection(&self, options: &ListOptions) -> Result<(SelectionPredicate, String), Status> {
        if options.labels.len() + options.fields.len() > SHARED_SELECTOR_BYTES_MAX {
            budget::offload().await;
        }
        let info = &self.context.target.info;
        // A name in the path narrows the selection like a field selector.
        let selection = SelectionPredicate::read(&options.labels, &options.fields, &info.name, self.resource)?;
        let namespace = match self.namespace() {
            "" if self.resource.namespaced => selection.exact("metadata.namespace").unwrap_or(""),
            namespace => namespace,
        };
        let prefix = self.resource.prefix(namespace);
        Ok((selection, prefix))
    }

    async fn list(&self) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let options = ListOptions::read(&self.context.query, false)?;
        let (selection, prefix) = self.selection(&options).await?;
        let registry = &self.server.registry;
        let detail = encoder.detail();
        let listing = || registry::list::list(registry, self.resource, &prefix, &selection, &options, detail);
        let response = match Box::pin(self.read_list(listing)).await {
            Ok(listing) => self.list_response(encoder, listing).await,
            Err(status) => Err(status),
        };
        let Err(status) = response else { return response };
        let name = selection.only_name(self.resource, &prefix);
        Err(Box::pin(corrupt::explain_list(registry, self.resource, &prefix, name, status)).await)
    }

    /// Reads the start of a list within the request's budget.
    async fn read_list<F>(&self, read: impl Fn() -> F) -> Result<ListResult, Status>
    where
        F: Future<Output = Result<ListResult, Status>>,
    {
        // Kubelets list and watch many single objects at once, so no page was reserved for those.
        let is_single = !self.context.target.info.name.is_empty();
        let listing = if is_single { budget::read(read, ListResult::bytes).await } else { read().await }?;
        budget::settle(listing.bytes());
        Ok(listing)
    }

    async fn list_response(&self, encoder: Encoder, listing: ListResult) -> Result<Response<Body>, Status> {
        let content_type = encoder.accepted.content_type(false);
        body::streamed(&self.context.parts.headers, &content_type, list::chunks(encoder, listing).await?).await
    }

    async fn watch(&self) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(true)?;
        let options = ListOptions::read(&self.context.query, true)?;
        let (selection, prefix) = self.selection(&options).await?;
        let context = registry::list::revision(&options.resource_version)?;
        let registry = &self.server.registry;
        let start = if options.initial_events == Some(true) {
            // The first page tells the revision, so that a watch of one object takes a single read.
            let listing = || registry::list::initial(registry, self.resource, &prefix, &selection);
            let listing = Box::pin(self.read_list(listing)).await?;
            if context > listing.meta.revision {
                return Err(too_new(context, listing.meta.revision));
            }
            Start::Everything(Box::new(listing))
        } else if context == 0 {
            Start::After(registry.storage_for(self.resource).revision().await?)
        } else {
            Start::After(context)
        };
        let seconds = options.timeout_seconds.filter(|seconds| *seconds > 0);
        let default_timeout = self.server.registry.config.limits.watch.mul_f64(rand::rng().random_range(1.0..2.0));
        let timeout = seconds.map_or(default_timeout, |seconds| Duration::from_secs(seconds.min(u32::MAX.into())));
        let framing = if encoder.accepted.media == Media::Protobuf { Framing::Lengths } else { Framing::Lines };
        let terms = (start, options.bookmarks, timeout);
        let mut response = watch::response(self.server, encoder, selection, prefix, terms, self.resource, self.context);
        response.extensions_mut().insert(framing);
        let is_watch_list = options.initial_events == Some(true) && options.bookmarks;
        Ok(if is_watch_list { self.compress_watch_list(response) } else { response })
    }

    fn compress_watch_list(&self, response: Response<Body>) -> Response<Body> {
        let headers = &self.context.parts.headers;
        // Browsers also accept gzip when they open a WebSocket, whose messages are cut from the plain body.
        let is_accepted = body::wants_gzip(headers) && !streams::wants_websocket(headers);
        if !is_accepted || !self.server.registry.config.has_feature("WatchListCompression") {
            return response;
        }
        let flow = self.server.pool.flow_of(&self.context.user, &self.context.target.info.namespace);
        watch_gzip::compress(response, self.server.pool.clone(), flow)
    }

    async fn create(&self, body: Body) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let options = self.options("CreateOptions", false)?;
        let bytes = body::read(body).await?;
        let object = decode::object(self.context, &bytes, self.resource, options.field_validation).await?;
        *self.context.notes.body.lock() = bytes;
        let mut call = self.call(&options);
        let name = object.name().to_owned();
        if self.resource.is("", "namespaces") {
            call.namespace = &name;
        }
        call.name = &name;
        self.written(&encoder, &registry::create(&call, object).await?).await
    }

    async fn update(&self, body: Body) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let options = self.options("UpdateOptions", false)?;
        let bytes = body::read(body).await?;
        let object = decode::object(self.context, &bytes, self.resource, options.field_validation).await?;
        *self.context.notes.body.lock() = bytes;
        let written = registry::update(&self.call(&options), &Change::Replace(object), false).await?;
        self.written(&encoder, &written).await
    }

    pub async fn patch(&self, body: Body) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let (call_options, kind) = self.patch_options()?;
        let bytes = body::read(body).await?;
        let call = self.call(&call_options);
        let patch = decode::patch(&call, kind, &bytes).await?;
        let written = registry::update(&call, &Change::Patch(patch), kind == APPLY).await?;
        self.written(&encoder, &written).await
    }

    /// Returns the patch options and the patch type.
    pub(crate) fn patch_options(&self) -> Result<(WriteOptions, &'a str), Status> {
        let kind = self.context.header(header::CONTENT_TYPE).split(';').next().unwrap_or("").trim();
        let accepted = patch::accepted(self.resource);
        if !accepted.contains(&kind) {
            return Err(unsupported(accepted));
        }
        Ok((self.options("PatchOptions", kind == APPLY)?, kind))
    }

    async fn delete_options(&self, body: Body) -> Result<(DeleteOptions, WriteOptions), Status> {
        let bytes = body::read(body).await?;
        let query = &self.context.query;
        let mut write = WriteOptions::read(query, "DeleteOptions", self.context.header(header::USER_AGENT), false)?;
        let mut object = if bytes.is_empty() {
            let mut object = json!({});
            if let Some(seconds) = query.number("gracePeriodSeconds")? {
                object["gracePeriodSeconds"] = seconds.into();
            }
            if let Some(policy) = query.find("propagationPolicy") {
                object["propagationPolicy"] = policy.into();
            }
            for name in ["orphanDependents", corrupt::OPTION] {
                if let Some(is_set) = query.flag(name) {
                    object[name] = is_set.into();
                }
            }
            object
        } else {
            decode::named(self.context, &bytes, "meta/v1.DeleteOptions").await?
        };
        if !self.server.registry.config.has_feature(corrupt::GATE) {
            paths::remove(&mut object, corrupt::OPTION);
        }
        corrupt::check_options(&object, self.context.target.info.verb == Verb::DeleteCollection)?;
        write.dry_run |= !object.items("/dryRun").is_empty();
        write.given = object.as_object().cloned().unwrap_or_default();
        write.given.remove("apiVersion");
        Ok((DeleteOptions::read(&object)?, write))
    }

    async fn delete(&self, body: Body) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let (options, write_options) = self.delete_options(body).await?;
        let mut call = self.call(&write_options);
        let namespace = call.namespace;
        if !self.resource.namespaced {
            call.namespace = if self.resource.is("", "namespaces") { namespace } else { "" };
        }
        if write_options.given.get(corrupt::OPTION).is_some_and(|is_set| is_set == true) {
            Box::pin(corrupt::delete(&call)).await?;
            let status = json!({
                "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
                "details": {"name": call.name, "kind": self.resource.kind}, "code": 200,
            });
            return self.answer(200, &encoder, document(&encoder.accepted, &status)?);
        }
        match registry::delete(&call, &options).await? {
            // As upstream, only a client that sets the deprecated option gets 202.
            Deleted::Terminating(item) if options.orphan == Some(false) => self.item(202, &encoder, &item).await,
            Deleted::Terminating(item) | Deleted::Object(item) => self.item(200, &encoder, &item).await,
            Deleted::Gone { name, uid } => {
                let mut details = json!({"name": name, "kind": self.resource.plural, "uid": uid});
                if !self.resource.group.is_empty() {
                    details["group"] = self.resource.group.as_ref().into();
                }
                let status = json!({
                    "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
                });
                self.answer(200, &encoder, document(&encoder.accepted, &status)?)
            }
        }
    }

    async fn delete_collection(&self, body: Body) -> Result<Response<Body>, Status> {
        let encoder = self.encoder(false)?;
        let list_options = ListOptions::read(&self.context.query, false)?;
        let (options, write_options) = self.delete_options(body).await?;
        let write_options = WriteOptions { is_for_collection: true, ..write_options };
        let (selection, prefix) = self.selection(&list_options).await?;
        let registry = &self.server.registry;
        let is_selective = !selection.is_everything();
        let listing =
            || registry::list::list(registry, self.resource, &prefix, &selection, &list_options, Detail::Whole);
        let mut listing = Box::pin(self.read_list(listing)).await?;
        let call = self.call(&write_options);
        let mut deleted = Vec::new();
        let mut bytes = 0;
        let mut keeps_deleted = true;
        let mut limit = list_options.limit;
        loop {
            let Some(mut items) = listing.next_whole().await? else {
                if limit == 0 || listing.meta.continue_token.is_empty() {
                    break;
                }
                // A page of large objects ends before the limit, and clients do not continue a deletecollection.
                let continue_token = listing.meta.continue_token.clone();
                let rest = ListOptions { limit, continue_token, ..ListOptions::default() };
                let next = registry::list::list(registry, self.resource, &prefix, &selection, &rest, Detail::Whole);
                listing = Box::pin(next).await?;
                continue;
            };
            limit = limit.saturating_sub(items.len());
            items.retain(|item| {
                let key = String::from_utf8_lossy(&item.key);
                !registry::is_system_priority_class(self.resource, key.rsplit('/').next().unwrap_or(""))
            });
            let sizes = items.iter().map(|item| item.value.len());
            let page_bytes = sizes.clone().sum::<usize>();
            let largest = sizes.fold(1, usize::max);
            bytes += page_bytes;
            keeps_deleted &=
                bytes <= budget::PAGE_BYTES || bytes <= DELETED_BYTES_MAX && budget::keep_spare(page_bytes);
            // With its flow's overdraft, a request would decode all of them at once.
            let concurrency = (budget::PAGE_BYTES / 2 / largest).clamp(1, DELETE_CONCURRENCY);
            let deletes = stream::iter(items).map(|item| delete_listed(call, &options, is_selective, item));
            deleted.extend(deletes.buffered(concurrency).try_collect::<Vec<Stored>>().await?);
            if !keeps_deleted {
                deleted.clear();
            }
        }
        if !keeps_deleted {
            let status =
                json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 200});
            return self.answer(200, &encoder, document(&encoder.accepted, &status)?);
        }
        self.list_response(encoder, ListResult::of(deleted, listing.meta)).await
    }
}

async fn delete_listed(
    call: WriteContext<'_>,
    options: &DeleteOptions,
    is_selective: bool,
    mut item: Stored,
) -> Result<Stored, Status> {
    budget::offload_for(item.value.len()).await;
    let (namespace, name) = {
        let (mut object, salvaged): (Object, _) = call.resource.salvage(&item)?;
        // A malformed object is listed under every selector, but may match none.
        if is_selective && salvaged == Salvaged::Name {
            let message = format!("a stored {} cannot be read, so it can only be deleted by name", call.resource.kind);
            return Err(at_key(Status::internal(&message), &item.key));
        }
        if salvaged != Salvaged::All {
            item = Stored::new(item.key, call.resource.encode(&mut object), item.revision);
        }
        (object.namespace().to_owned(), object.name().to_owned())
    };
    match registry::delete(&WriteContext { namespace: &namespace, name: &name, ..call }, options).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(item.detached()),
    }
}
