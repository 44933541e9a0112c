//! The kubeconfig files that Rudder writes.

use std::path::Path;

use apiserver::Identity;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

use crate::{
    certificates::{self, Authority, Error, Subject},
    files,
};

pub const ADMIN_USER: &str = "kubernetes-admin";
/// The group of `admin.conf`, under kubeadm's name. Unlike `system:masters` it has only what RBAC grants.
pub const ADMIN_GROUP: &str = "kubeadm:cluster-admins";
const ADMIN_LIFETIME: Duration = Duration::days(365);

/// Writes `admin.conf`, unless the existing one is current.
pub fn ensure_admin(path: &Path, server: &str, authority: &Authority) -> Result<(), Error> {
    if let Some(text) = files::read_if_exists(path)?
        && is_current(&text, server, authority)
    {
        return Ok(());
    }
    let admin = Subject { user: ADMIN_USER, groups: &[ADMIN_GROUP], hosts: &[] };
    let admin = authority.issue_for(&admin, ADMIN_LIFETIME)?;
    Ok(files::write(path, &with_certificate(server, authority.certificate(), "rudder", "admin", &admin), 0o600)?)
}

/// Returns a kubeconfig with a client certificate. `context` and `name` are the names of its entries.
pub fn with_certificate(server: &str, authority: &str, context: &str, name: &str, user: &Identity) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "rudder", "cluster": {
            "server": server,
            "certificate-authority-data": BASE64_STANDARD.encode(authority),
        }}],
        "users": [{"name": name, "user": {
            "client-certificate-data": BASE64_STANDARD.encode(&user.certificates),
            "client-key-data": BASE64_STANDARD.encode(&user.key),
        }}],
        "contexts": [{"name": context, "context": {"cluster": "rudder", "user": name}}],
        "current-context": context,
    });
    // JSON is YAML.
    format!("{config:#}\n")
}

/// Returns a kubeconfig without credentials, for `cluster-info`.
pub fn anonymous(server: &str, authority: &str) -> String {
    let authority = BASE64_STANDARD.encode(authority);
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "", "cluster": {"server": server, "certificate-authority-data": authority}}],
    });
    config.to_string()
}

/// Returns the bootstrap kubeconfig of a joining node.
pub fn with_token(server: &str, authority: &str, token: &str) -> String {
    let authority = BASE64_STANDARD.encode(authority);
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "rudder", "cluster": {"server": server, "certificate-authority-data": authority}}],
        "users": [{"name": "joining", "user": {"token": token}}],
        "contexts": [{"name": "rudder", "context": {"cluster": "rudder", "user": "joining"}}],
        "current-context": "rudder",
    });
    config.to_string()
}

/// Parses a kubeconfig that Rudder wrote as JSON, and that kubectl may have saved as YAML since.
pub fn parse(text: &str) -> Option<Value> {
    serde_saphyr::from_str(text).ok().filter(Value::is_object)
}

/// Returns the certificate authority (PEM) of a kubeconfig's first cluster.
pub fn authority(config: &Value) -> Option<String> {
    decoded(config, "/clusters/0/cluster/certificate-authority-data")
}

/// Returns the certificate chain (PEM) of a kubeconfig's first user.
pub fn client_certificate(config: &Value) -> Option<String> {
    decoded(config, "/users/0/user/client-certificate-data")
}

fn decoded(config: &Value, pointer: &str) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(config.pointer(pointer)?.as_str()?).ok()?).ok()
}

/// Returns whether the kubeconfig is for this cluster and [`ADMIN_GROUP`], with at least half of its lifetime left.
fn is_current(text: &str, server: &str, ours: &Authority) -> bool {
    let Some(config) = parse(text) else { return false };
    let Some(certificate) = client_certificate(&config) else { return false };
    let left = certificates::validity(&certificate).map(|(_, until)| until - OffsetDateTime::now_utc());
    config.text("/clusters/0/cluster/server") == server
        && authority(&config).as_deref() == Some(ours.certificate())
        && certificates::subject(&certificate).is_some_and(|subject| subject.organizations() == [ADMIN_GROUP])
        && left.is_ok_and(|left| left > ADMIN_LIFETIME / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_for_system_masters_is_replaced_and_a_current_one_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let (path, server) = (directory.path().join("admin.conf"), "https://10.0.0.1:6443");
        let master = Subject { user: "kubernetes-admin", groups: &["system:masters"], hosts: &[] };
        let old =
            with_certificate(server, authority.certificate(), "rudder", "admin", &authority.issue(&master).unwrap());
        std::fs::write(&path, &old).unwrap();
        ensure_admin(&path, server, &authority).unwrap();
        let new = std::fs::read_to_string(&path).unwrap();
        assert_ne!(new, old);

        let saved_by_kubectl = serde_saphyr::to_string(&parse(&new).unwrap()).unwrap();
        std::fs::write(&path, &saved_by_kubectl).unwrap();
        ensure_admin(&path, server, &authority).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), saved_by_kubectl);
    }
}
