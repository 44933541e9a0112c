//! Handlers for subresources and for virtual resources.

mod binding;
mod eviction;
pub mod kubelet;
mod links;
mod proxy;
mod scale;

use http::Response;
use schema::ObjectExt;

use super::{
    body::{self, Body},
    decode,
    document::document,
    resources::Request,
};
use crate::{
    api::{Operation, Status, Verb},
    catalog::Subresource,
    registry::{self, Change, WriteContext},
    storage::At,
};

pub async fn serve(request: &Request<'_>, subresource: &Subresource, body: Body) -> Result<Response<Body>, Status> {
    let info = &request.context.target.info;
    match (subresource.name.as_ref(), info.verb) {
        ("scale", _) => scale::serve(request, body).await,
        ("binding", _) => binding::serve(request, body).await,
        ("token", _) => token(request, body).await,
        ("eviction", _) => eviction::serve(request, body).await,
        ("log", _) => kubelet::log(request).await,
        (kind @ ("exec" | "attach" | "portforward"), _) => kubelet::stream(request, kind, body).await,
        ("proxy", _) => proxy::serve(request, body).await,
        (_, _) if subresource.kind != request.resource.kind => Err(unknown(&info.subresource)),
        (_, Verb::Get) => {
            let encoder = request.encoder(false)?;
            let registry = &request.server.registry;
            let item = registry.get(request.resource, request.namespace(), &info.name, At::Newest).await?;
            request.item(200, &encoder, &item).await
        }
        (_, Verb::Patch) => request.patch(body).await,
        _ => {
            let encoder = request.encoder(false)?;
            let options = request.options("UpdateOptions", false)?;
            let bytes = body::read(body).await?;
            let object = decode::object(request.context, &bytes, request.resource, options.field_validation).await?;
            let written = registry::update(&request.call(&options), &Change::Replace(object), false).await?;
            request.written(&encoder, &written).await
        }
    }
}

fn unknown(name: &str) -> Status {
    Status::new(501, "NotImplemented", format!("the subresource {name} is not served"))
}

/// Handles create for resources that are not stored: reviews and `bindings`.
pub async fn create_virtual(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    let server = request.server;
    let resource = request.resource;
    if resource.is("", "bindings") {
        return binding::serve(request, body).await;
    }
    let encoder = request.encoder(false)?;
    let bytes = body::read(body).await?;
    let mut object = decode::object(request.context, &bytes, resource, schema::Strictness::Warn).await?;
    if resource.namespaced {
        registry::metadata::place(&mut object, request.namespace())?;
    }
    let options = request.options("CreateOptions", false)?;
    let name = object.name().to_owned();
    let call = WriteContext { name: &name, ..request.call(&options) };
    call.record(None, &mut object);
    let object = call.admit_create(object).await?;
    let user = &request.context.user;
    let mut response = match resource.group.as_ref() {
        "authentication.k8s.io" => server.authenticator.review(user, &resource.plural, object).await?,
        "authorization.k8s.io" => {
            server.guard.authorizer.review(user, &resource.plural, request.namespace(), object).await?
        }
        _ => return Err(unknown(&resource.plural)),
    };
    response["kind"] = resource.kind.as_ref().into();
    response["apiVersion"] = resource.api_version().into();
    request.answer(201, &encoder, document(&encoder.accepted, &response)?)
}

async fn token(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    const TOKEN_REQUEST: &str = "authentication.k8s.io/v1.TokenRequest";
    let encoder = request.encoder(false)?;
    let bytes = body::read(body).await?;
    let mut object = decode::named(request.context, &bytes, TOKEN_REQUEST).await?;
    crate::registry::metadata::place(&mut object, request.namespace())?;
    let requested = object.int("/spec/expirationSeconds");
    let options = request.options("CreateOptions", false)?;
    let call = request.call(&options);
    // NodeRestriction admission limits a node to tokens for its own pods.
    let mut object = call.mutate(Operation::Create, object, None).await?;
    if let Some(of) = schema::builtin(TOKEN_REQUEST) {
        let config = &call.registry.config;
        schema::gates::drop_disabled_fields(&of, &schema::Object::Null, &mut object, |gate| config.has_feature(gate));
    }
    let name = &request.context.target.info.name;
    let authenticator = &request.server.authenticator;
    // Validating admission must see the audiences that the token gets.
    let object = authenticator.complete_token_request(request.namespace(), name, object).await?;
    let object = call.validate(Operation::Create, object, None).await?;
    let response = authenticator.sign_token(request.namespace(), name, object).await?;
    if let Some((requested, granted)) = requested.zip(response.int("/spec/expirationSeconds"))
        && granted < requested
    {
        request
            .context
            .notes
            .warn(format!("requested expiration of {requested} seconds shortened to {granted} seconds"));
    }
    request.answer(201, &encoder, document(&encoder.accepted, &response)?)
}
