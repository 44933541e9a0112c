//! The loopback client: in-process access to the registry that skips authorization and admission.

use std::sync::{Arc, LazyLock};

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use schema::{Object, ObjectExt, TypeRef};

use super::{Item, Registry, RequestState, WriteContext, options::WriteOptions, unreadable::at_key, watch};
use crate::{
    api::{Status, User},
    bootstrap::flow_control,
    budget,
    catalog::{Resource, custom::Custom},
    loopback::{Change, Served, View},
    registry,
    storage::{At, Cursor, Projection, Stored},
};

/// The user of the server's own writes.
static LOOPBACK_USER: LazyLock<Arc<User>> = LazyLock::new(|| {
    let groups = vec!["system:masters".to_owned()];
    Arc::new(User { name: "system:apiserver".to_owned(), groups, ..User::default() })
});

const MANAGER: &str = "kube-apiserver";

fn options(manager: &str) -> WriteOptions {
    WriteOptions { field_manager: manager.to_owned(), ..WriteOptions::default() }
}

/// The loopback client. Authorizers and admission plugins may hold it, because it does not refer back to them.
#[derive(Clone)]
pub struct LoopbackClient(pub Arc<Registry>);

impl LoopbackClient {
    fn resource(&self, group: &str, plural: &str) -> Result<Arc<Resource>, Status> {
        let catalog = self.0.catalog();
        catalog.preferred(group, plural).cloned().ok_or_else(|| {
            Status::new(404, "NotFound", format!("{} is not served", crate::api::qualified(group, plural)))
        })
    }

    fn object(resource: &Resource, item: &Item) -> Result<Arc<Object>, Status> {
        // A pod with a field of the wrong type can still be evicted. Any other such object decides nothing.
        let decode = if resource.is("", "pods") { Resource::decode } else { Resource::decode_checked };
        decode(resource, &item.value, item.revision).map(Arc::new)
    }

    fn call<'a>(
        &'a self,
        resource: &'a Arc<Resource>,
        subresource: &'a str,
        (namespace, name): (&'a str, &'a str),
        options: &'a WriteOptions,
        notes: &'a RequestState,
    ) -> WriteContext<'a> {
        let registry = &self.0;
        let user = &*LOOPBACK_USER;
        WriteContext { registry, guard: None, user, resource, subresource, namespace, name, options, notes }
    }

    async fn write(
        &self,
        (group, plural, subresource): (&str, &str, &str),
        object: Object,
        is_new: bool,
    ) -> Result<Arc<Object>, Status> {
        let resource = self.resource(group, plural)?;
        let namespace = object.namespace().to_owned();
        let name = object.name().to_owned();
        let options = options(if group == flow_control::GROUP { flow_control::CONFIG_PRODUCER } else { MANAGER });
        let target = (namespace.as_str(), if is_new { "" } else { name.as_str() });
        let notes = RequestState::default();
        let call = self.call(&resource, subresource, target, &options, &notes);
        let written = if is_new {
            registry::create(&call, object).await?
        } else {
            registry::update(&call, &registry::Change::Replace(object), false).await?
        };
        Self::object(&resource, &written.item)
    }
}

impl LoopbackClient {
    /// Server-side applies `object` as the field manager `manager`, with force. A missing object is ignored.
    pub async fn apply(
        &self,
        (group, plural, subresource): (&str, &str, &str),
        object: Object,
        manager: &str,
    ) -> Result<(), Status> {
        let resource = self.resource(group, plural)?;
        let namespace = object.namespace().to_owned();
        let name = object.name().to_owned();
        let options = WriteOptions { force: Some(true), ..options(manager) };
        let notes = RequestState::default();
        let call = self.call(&resource, subresource, (&namespace, &name), &options, &notes);
        match registry::update(&call, &registry::Change::Patch(registry::Patch::Apply(object)), false).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    /// Deletes an object, unless it is gone or another one has taken its name.
    pub async fn delete(&self, resource: &Arc<Resource>, object: &Object) -> Result<(), Status> {
        let options = options(MANAGER);
        let notes = RequestState::default();
        let call = self.call(resource, "", (object.namespace(), object.name()), &options, &notes);
        let uid = Some(object.uid().to_owned()).filter(|uid| !uid.is_empty());
        match registry::delete(&call, &registry::DeleteOptions { uid, ..Default::default() }).await {
            Err(status) if !status.is_not_found() && !status.is_conflict() => Err(status),
            _ => Ok(()),
        }
    }
}

impl View for LoopbackClient {
    fn route(&self) -> crate::config::Route {
        self.0.config.webhook_route
    }

    fn balances_webhooks(&self) -> bool {
        self.route() == crate::config::Route::Endpoint && self.0.config.has_feature("WebhookRoundTripLoadBalancing")
    }

    fn egress(&self) -> crate::transport::Egress {
        self.0.config.egress.clone()
    }

    fn get<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        Box::pin(async move {
            let resource = self.resource(group, resource)?;
            Self::object(&resource, &self.0.get(&resource, namespace, name, At::Newest).await?)
        })
    }

    fn get_fields<'a>(
        &'a self,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
        pointers: &'a [&'a str],
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        Box::pin(async move {
            let resource = self.resource("", resource)?;
            let item = self.0.get(&resource, namespace, name, At::Newest).await?;
            let fields = Projection::of(pointers.iter().copied()).read(&item.value);
            fields.map_or_else(|| Self::object(&resource, &item), |fields| Ok(Arc::new(fields)))
        })
    }

    fn list<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Object>>, Status>> {
        Box::pin(async move {
            let resource = self.resource(group, resource)?;
            let page = self.0.storage_for(&resource).list(&resource.prefix(namespace), &[], 0, At::Newest).await?;
            let object = |stored: &Stored| {
                Self::object(&resource, &stored.clone().into()).map_err(|status| at_key(status, &stored.key))
            };
            page.items.iter().map(object).collect()
        })
    }

    fn scan<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        visit: &'a mut (dyn FnMut(Arc<Object>) + Send),
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let resource = self.resource(group, resource)?;
            let mut cursor = Cursor::below(self.0.storage_for(&resource), resource.prefix(namespace), At::Newest);
            let _page = budget::reserve(budget::PAGE_BYTES).await;
            while !cursor.is_over() {
                let page = cursor.next().await?;
                let bytes: usize = page.iter().map(|stored| stored.value.len()).sum();
                budget::offload_for(bytes).await;
                for stored in page {
                    let key = stored.key.clone();
                    visit(Self::object(&resource, &stored.into()).map_err(|status| at_key(status, &key))?);
                }
            }
            Ok(())
        })
    }

    fn watch(&self, group: &str, resource: &str) -> BoxStream<'static, Change> {
        self.watch_fields(group, resource, &[])
    }

    fn watch_fields(&self, group: &str, resource: &str, pointers: &[&str]) -> BoxStream<'static, Change> {
        let Ok(resource) = self.resource(group, resource) else {
            return futures::stream::iter([Change::Reset, Change::Synced]).chain(futures::stream::pending()).boxed();
        };
        let fields = (!pointers.is_empty()).then(|| Projection::of(pointers.iter().copied()));
        watch::changes(self.0.clone(), resource, fields)
    }

    fn create<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        Box::pin(self.write((group, resource, ""), object, true))
    }

    fn update<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        subresource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        Box::pin(self.write((group, resource, subresource), object, false))
    }

    fn equivalents(&self, group: &str, version: &str, resource: &str) -> Vec<Served> {
        let catalog = self.0.catalog();
        let key_prefix = |resource: &Resource| resource.stored.as_ref().map(|stored| stored.prefix.clone());
        let Some(prefix) = catalog.find(group, version, resource).and_then(|own| key_prefix(own)) else {
            return Vec::new();
        };
        let is_other = |other: &&Arc<Resource>| {
            key_prefix(other).as_ref() == Some(&prefix) && (&*other.group, &*other.version) != (group, version)
        };
        let others = catalog.resources().iter().filter(is_other).map(|other| Served {
            group: other.group.to_string(),
            version: other.version.to_string(),
            resource: other.plural.to_string(),
        });
        others.collect()
    }

    fn custom_resource<'a>(
        &'a self,
        group: &'a str,
        kind: &'a str,
    ) -> BoxFuture<'a, Result<Option<(String, bool)>, Status>> {
        let catalog = self.0.catalog();
        let resource = catalog.of_kind(group, kind).find(|resource| resource.custom.is_some());
        Box::pin(std::future::ready(Ok(resource.map(|resource| (resource.plural.to_string(), resource.namespaced)))))
    }

    fn custom_type<'a>(
        &'a self,
        api_version: &'a str,
        kind: &'a str,
    ) -> BoxFuture<'a, Result<Option<TypeRef>, Status>> {
        let catalog = self.0.catalog();
        let (group, _) = api_version.split_once('/').unwrap_or_default();
        let of = catalog
            .of_kind(group, kind)
            .find_map(|resource| resource.custom.as_ref()?.schemas.get(api_version).cloned());
        Box::pin(std::future::ready(Ok(of)))
    }

    fn convert<'a>(&'a self, mut object: Object, api_version: &'a str) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let catalog = self.0.catalog();
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            let kind = object.text("/kind").to_owned();
            let resource = catalog.of_kind(group, &kind).find(|known| known.version == version);
            match resource.and_then(|resource| resource.custom.as_ref()) {
                None => schema::convert(&mut object, api_version),
                Some(Custom { conversion: Some(conversion), .. }) if object["apiVersion"] != api_version => {
                    let mut converted = conversion.convert(vec![object], api_version).await?;
                    return converted.pop().ok_or_else(|| Status::internal("a converted object is missing"));
                }
                Some(_) => object["apiVersion"] = api_version.into(),
            }
            Ok(object)
        })
    }
}
