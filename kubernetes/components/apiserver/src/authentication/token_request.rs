//! The TokenRequest API: the `serviceaccounts/token` subresource.

use std::sync::Arc;

use schema::{
    Object, ObjectExt,
    time::{self, Time},
};
use serde_json::{Value, json};

use super::{
    Authenticator,
    service_account::{MIN_EXPIRATION_SECONDS, ServiceAccounts, username},
};
use crate::api::{Cause, Status};

const GROUP: &str = "authentication.k8s.io";
/// What a token needs of its service account, its bound object and a bound pod's node.
const FIELDS: &[&str] = &["/metadata/name", "/metadata/uid", "/spec/serviceAccountName", "/spec/nodeName"];
const KIND: &str = "TokenRequest";
const DEFAULT_SECONDS: i64 = 3600;
/// The expiration that kubelets request for projected tokens. Legacy clients may never reload the token, so it is
/// extended to a year and carries a `warnafter` claim with the requested expiration.
const WARN_ONLY_SECONDS: i64 = 3607;

/// The claims that identify the object that a token is bound to.
#[derive(Default)]
struct BoundObject {
    claims: Vec<(&'static str, Value)>,
    is_pod: bool,
}

fn invalid(name: &str, field: &str, value: impl Into<Value>, detail: &str) -> Status {
    let message = format!("Invalid value: {}: {detail}", value.into());
    Status::invalid(
        GROUP,
        KIND,
        name,
        &[Cause { reason: "FieldValueInvalid".to_owned(), field: field.to_owned(), message }],
    )
}

impl Authenticator {
    /// Handles a `TokenRequest` for the service account `name`.
    pub async fn token(&self, namespace: &str, name: &str, request: Object) -> Result<Object, Status> {
        let request = self.complete_token_request(namespace, name, request).await?;
        self.sign_token(namespace, name, request).await
    }

    /// Validates a `TokenRequest`, and fills in its audiences and the account's name and UID.
    pub(crate) async fn complete_token_request(
        &self,
        namespace: &str,
        name: &str,
        request: Object,
    ) -> Result<Object, Status> {
        self.token_issuer()?.complete(namespace, name, request).await
    }

    /// Answers a `TokenRequest` that [`Self::complete_token_request`] has returned.
    pub(crate) async fn sign_token(&self, namespace: &str, name: &str, request: Object) -> Result<Object, Status> {
        self.token_issuer()?.issue(namespace, name, request, time::now()).await
    }

    fn token_issuer(&self) -> Result<&ServiceAccounts, Status> {
        let not_served = || Status::new(404, "NotFound", "the server could not find the requested resource");
        self.tokens.service_accounts().ok_or_else(not_served)
    }
}

impl ServiceAccounts {
    async fn complete(&self, namespace: &str, name: &str, mut request: Object) -> Result<Object, Status> {
        for (own, given, what) in [(name, request.name(), "name"), (namespace, request.namespace(), "namespace")] {
            if !given.is_empty() && given != own {
                let detail = format!("must match the service account {what} if specified");
                return Err(invalid(name, &format!("metadata.{what}"), given, &detail));
            }
        }
        let account = self.view.get_fields("serviceaccounts", namespace, name, FIELDS).await?;
        let uid = request.uid();
        if !uid.is_empty() && uid != account.uid() {
            let why = format!(
                "the UID in the token request ({uid}) does not match the UID of the service account ({})",
                account.uid()
            );
            return Err(Status::conflict(GROUP, KIND, name, &why));
        }
        if request.items("/spec/audiences").is_empty() {
            request["spec"]["audiences"] = json!(self.audiences);
        }
        let seconds = request.int("/spec/expirationSeconds").unwrap_or(DEFAULT_SECONDS);
        for (is_invalid, detail) in [
            (seconds < MIN_EXPIRATION_SECONDS, "may not specify a duration less than 10 minutes"),
            (seconds > 1 << 32, "may not specify a duration larger than 2^32 seconds"),
        ] {
            if is_invalid {
                return Err(invalid("", "spec.expirationSeconds", seconds, detail));
            }
        }
        for (field, text) in [("name", name), ("namespace", namespace), ("uid", account.uid())] {
            request["metadata"][field] = text.into();
        }
        Ok(request)
    }

    async fn issue(&self, namespace: &str, name: &str, mut request: Object, now: Time) -> Result<Object, Status> {
        let (max_seconds, extended) = self.max_expirations();
        let seconds = request.int("/spec/expirationSeconds").unwrap_or(DEFAULT_SECONDS).min(max_seconds);
        let bound = self.bound(namespace, name, &request["spec"]["boundObjectRef"]).await?;

        let audiences = request.items("/spec/audiences");
        let is_for_api_server =
            audiences.iter().all(|audience| self.audiences.iter().any(|own| audience.as_str() == Some(own)));
        let is_extended = self.extends_expiration && bound.is_pod && seconds == WARN_ONLY_SECONDS && is_for_api_server;
        let issued = now.unix_timestamp();
        let lifetime = if is_extended { extended } else { seconds };
        let mut own = json!({"namespace": namespace, "serviceaccount": {"name": name, "uid": request.uid()}});
        for (field, reference) in bound.claims {
            own[field] = reference;
        }
        if is_extended {
            own["warnafter"] = (issued + seconds).into();
        }
        let claims = json!({
            "iss": self.issuers.first(), "sub": username(namespace, name), "aud": audiences,
            "iat": issued, "nbf": issued, "exp": issued + lifetime,
            "jti": uuid::Uuid::new_v4().to_string(), "kubernetes.io": own,
        });
        let failed = |error| Status::internal(&format!("failed to generate token: {error}"));
        let token = self.keys.sign(&claims).await.map_err(failed)?;

        request["apiVersion"] = "authentication.k8s.io/v1".into();
        request["kind"] = KIND.into();
        request["metadata"]["creationTimestamp"] = time::format(now).into();
        request["spec"]["expirationSeconds"] = seconds.into();
        let expires = now + std::time::Duration::from_secs(seconds.unsigned_abs());
        request["status"] = json!({"token": token, "expirationTimestamp": time::format(expires)});
        Ok(request)
    }

    /// Resolves `boundObjectRef`, the object whose deletion invalidates the token.
    async fn bound(&self, namespace: &str, name: &str, reference: &Value) -> Result<BoundObject, Status> {
        if !reference.is_object() {
            return Ok(BoundObject::default());
        }
        let version = reference.text("/apiVersion");
        let kind = reference.text("/kind");
        let bound_name = reference.text("/name");
        let (field, resource, within) = match (version.contains('/'), kind) {
            (false, "Pod") => ("pod", "pods", namespace),
            (false, "Secret") => ("secret", "secrets", namespace),
            (false, "Node") => ("node", "nodes", ""),
            (is_grouped, _) => {
                let version = if is_grouped { version.to_owned() } else { format!("/{version}") };
                let why = format!("cannot bind token to object of type {version}, Kind={kind}");
                return Err(Status::bad_request(why));
            }
        };
        let object = self.view.get_fields(resource, within, bound_name, FIELDS).await?;
        let mut bound = BoundObject { claims: vec![(field, claim(&object))], is_pod: field == "pod" };
        if bound.is_pod {
            if object.text("/spec/serviceAccountName") != name {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {name:?} to pod running with different serviceaccount name."
                )));
            }
            let node = object.text("/spec/nodeName");
            if !node.is_empty() {
                let node = match self.view.get_fields("nodes", "", node, FIELDS).await {
                    Err(status) if status.is_not_found() => Arc::new(json!({"metadata": {"name": node}})),
                    found => found?,
                };
                bound.claims.push(("node", claim(&node)));
            }
        }
        let uid = reference.text("/uid");
        if !uid.is_empty() && uid != object.uid() {
            let why = format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
                 been deleted and then recreated"
            );
            return Err(Status::conflict("", kind, bound_name, &why));
        }
        Ok(bound)
    }
}

fn claim(object: &Object) -> Value {
    let mut claim = json!({"name": object.name()});
    if !object.uid().is_empty() {
        claim["uid"] = object.uid().into();
    }
    claim
}
