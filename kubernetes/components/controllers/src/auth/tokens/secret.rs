//! The formats of the two types of token Secrets.

use api_client::Selection;
use api_types::{
    ApiObject,
    core::{Secret, SecretType, ServiceAccount},
};
use time::OffsetDateTime;

const BOOTSTRAP_NAMESPACE: &str = "kube-system";
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
pub const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

pub fn bootstrap_tokens() -> Selection {
    Selection::all().namespace(BOOTSTRAP_NAMESPACE).fields(format!("type={}", SecretType::BootstrapToken))
}

pub fn is_bootstrap_token(secret: &Secret) -> bool {
    secret.type_ == SecretType::BootstrapToken && secret.namespace() == BOOTSTRAP_NAMESPACE
}

/// An entry of the Secret's data, if it is UTF-8.
pub fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    str::from_utf8(secret.data.get(key)?).ok()
}

/// When a bootstrap token expires, if it does. An invalid time counts as past, as it does in authentication.
pub fn expiration(secret: &Secret) -> Option<OffsetDateTime> {
    let text = text(secret, "expiration").filter(|text| !text.is_empty())?;
    Some(schema::time::parse(text).unwrap_or(OffsetDateTime::UNIX_EPOCH))
}

pub fn service_account_tokens() -> Selection {
    Selection::all().fields(format!("type={}", SecretType::ServiceAccountToken))
}

/// The name of the service account, if the Secret is a service account token.
pub fn account_name(secret: &Secret) -> Option<&str> {
    let name = secret.annotation(ACCOUNT_NAME_ANNOTATION)?;
    (secret.type_ == SecretType::ServiceAccountToken && !name.is_empty()).then_some(name)
}

/// Whether the Secret belongs to this account, and not to a deleted one of the same name.
pub fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    secret.annotation(ACCOUNT_UID_ANNOTATION).is_none_or(|uid| uid.is_empty() || uid == account.uid())
}
