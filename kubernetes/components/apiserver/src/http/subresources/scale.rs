//! The `scale` subresource. Admission sees the `Scale`, not the object that it changes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use http::Response;
use schema::{Encoding, Object, ObjectExt};
use serde_json::{Value, json};

use crate::{
    api::{Cause, Status, Verb, paths},
    budget,
    catalog::{Resource, custom::Scale},
    http::{
        body::{self, Body},
        decode,
        encode::Encoder,
        resources::Request,
    },
    registry::{self, Change, Item, Patch, WriteContext},
    storage::At,
};

fn paths(resource: &Resource) -> Scale {
    let built_in =
        || Scale { spec: "spec.replicas".to_owned(), status: "status.replicas".to_owned(), selector: String::new() };
    resource.custom.as_ref().and_then(|custom| custom.scale.clone()).unwrap_or_else(built_in)
}

/// Builds the `Scale` of an object.
fn scale_of(resource: &Resource, object: &Object) -> Value {
    let meta = &object["metadata"];
    let paths = paths(resource);
    let mut shown = json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1",
        "metadata": {
            "name": meta["name"], "namespace": meta["namespace"], "uid": meta["uid"],
            "resourceVersion": meta["resourceVersion"], "creationTimestamp": meta["creationTimestamp"],
        },
        "spec": {}, "status": {"replicas": paths::at(object, &paths.status).and_then(Value::as_i64).unwrap_or(0)},
    });
    let wanted = paths::at(object, &paths.spec).and_then(Value::as_i64);
    if let Some(replicas) = wanted.filter(|replicas| *replicas != 0) {
        shown["spec"]["replicas"] = replicas.into();
    }
    if resource.custom.is_some() {
        if let Some(selector) = paths::at(object, &paths.selector) {
            shown["status"]["selector"] = selector.clone();
        }
        return shown;
    }
    let selector = if resource.is("", "replicationcontrollers") {
        object.map("/spec/selector").map(schema::LabelSelector::from_labels)
    } else {
        schema::LabelSelector::from_object(&object["spec"]["selector"]).ok()
    };
    if let Some(selector) = selector.map(|selector| selector.to_string()).filter(|text| !text.is_empty()) {
        shown["status"]["selector"] = selector.into();
    }
    shown
}

pub async fn serve(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    let resource = request.resource;
    let info = &request.context.target.info;
    let of = schema::builtin("autoscaling/v1.Scale").ok_or_else(|| Status::internal("Scale is unknown"))?;
    let encoder: Encoder = request.encoder(false)?.of_scales(&of);
    let shown = |item: &Item| {
        let object = resource.decode(&item.value, item.revision)?;
        encoder.object(scale_of(resource, &object))
    };
    if info.verb == Verb::Get {
        let registry = &request.server.registry;
        let item = registry.get(resource, request.namespace(), &info.name, At::Newest).await?;
        budget::offload_for(item.value.len()).await;
        return request.answer(200, &encoder, shown(&item)?);
    }
    let is_patch = info.verb == Verb::Patch;
    let (options, kind) =
        if is_patch { request.patch_options()? } else { (request.options("UpdateOptions", false)?, "") };
    let bytes = body::read(body).await?;
    let call = request.call(&options);
    let (given, patch) = if is_patch {
        (Value::Null, Some(decode::patch(&call, kind, &bytes).await?))
    } else {
        (decode::named(request.context, &bytes, "autoscaling/v1.Scale").await?, None)
    };
    loop {
        let stored = call.registry.get(resource, request.namespace(), &info.name, At::Newest).await?;
        budget::offload_for(stored.value.len()).await;
        let old = Arc::new(scale_of(resource, &resource.decode(&stored.value, stored.revision)?));
        let mut scale = given.clone();
        if let Some(patch) = &patch {
            if patch.copies() {
                budget::offload().await;
            }
            scale = Object::clone(&old);
            patch.apply(&mut scale, &of)?;
            let text = scale.to_string();
            let read = schema::decode(text.as_bytes(), &of, Encoding::Json, options.field_validation);
            scale = read.map_err(|error| patch.invalid(text.as_bytes(), &error.to_string()))?.object;
        }
        registry::check_name(&call, &scale)?;
        if !["", old.resource_version()].contains(&scale.resource_version()) {
            return Err(call.modified());
        }
        let scale = call.admit_update(scale, &old).await?;
        let written = set_replicas(
            call,
            kind == registry::patch::APPLY,
            old.resource_version(),
            scale.int("/spec/replicas").unwrap_or(0),
        )
        .await?;
        if let Some(item) = written {
            budget::offload_for(item.value.len()).await;
            return request.answer(200, &encoder, shown(&item)?);
        }
    }
}

/// Returns `None` if the object is no longer at `version`, which admission saw. The caller then retries.
async fn set_replicas(
    call: WriteContext<'_>,
    is_applied: bool,
    version: &str,
    replicas: i64,
) -> Result<Option<Item>, Status> {
    if replicas < 0 {
        let cause = Cause::invalid("spec.replicas", replicas, "must be greater than or equal to 0");
        return Err(Status::invalid("autoscaling", "Scale", call.name, &[cause]));
    }
    let is_modified = AtomicBool::new(false);
    let edit = |old: &Object| {
        is_modified.store(old.resource_version() != version, Ordering::Relaxed);
        let bare = || json!({"apiVersion": old["apiVersion"], "kind": old["kind"]});
        let mut new = if is_applied { bare() } else { old.clone() };
        paths::put(&mut new, &paths(call.resource).spec, replicas.into());
        paths::put(&mut new, "metadata.resourceVersion", version.into());
        if is_applied {
            return call.patched(&Patch::Apply(new), Some(old));
        }
        call.record(Some(old), &mut new);
        Ok(new)
    };
    // Write to the main resource, so that the generation is incremented.
    let whole = WriteContext { subresource: "", guard: None, ..call };
    match registry::update(&whole, &Change::Edit(&edit), false).await {
        Err(status) if status.code == 409 && is_modified.load(Ordering::Relaxed) => Ok(None),
        written => Ok(Some(written?.item)),
    }
}
