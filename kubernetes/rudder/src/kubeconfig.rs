//! The file that kubectl finds the cluster and its user by.

use std::path::Path;

use apiserver::Identity;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

use crate::{
    addons,
    certificates::{self, Authority, Error, Subject},
};

const ADMIN_LIFE: Duration = Duration::days(365);

/// Writes the administrator's file, unless the one there still serves.
pub fn keep(path: &Path, server: &str, authority: &Authority) -> Result<(), Error> {
    if let Some(text) = certificates::read_if_there(path)?
        && serves(&text, server, authority)
    {
        return Ok(());
    }
    let admin = Subject { user: "kubernetes-admin", groups: &[addons::ADMINS], hosts: &[] };
    let admin = authority.issue_for(&admin, ADMIN_LIFE)?;
    certificates::write(path, &text(server, authority.certificate(), &admin), 0o600)
}

fn text(server: &str, authority: &str, user: &Identity) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "rudder", "cluster": {
            "server": server,
            "certificate-authority-data": BASE64_STANDARD.encode(authority),
        }}],
        "users": [{"name": "admin", "user": {
            "client-certificate-data": BASE64_STANDARD.encode(&user.certificates),
            "client-key-data": BASE64_STANDARD.encode(&user.key),
        }}],
        "contexts": [{"name": "rudder", "context": {"cluster": "rudder", "user": "admin"}}],
        "current-context": "rudder",
    });
    // JSON is YAML.
    format!("{config:#}\n")
}

/// For who has nothing to show yet.
pub fn anonymous(server: &str, authority: &str) -> String {
    let authority = BASE64_STANDARD.encode(authority);
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "", "cluster": {"server": server, "certificate-authority-data": authority}}],
    });
    config.to_string()
}

/// For who joins by a token.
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

/// The certificate authority (PEM) of a kubeconfig's first cluster.
pub fn authority(config: &Value) -> Option<String> {
    decoded(config, "/clusters/0/cluster/certificate-authority-data")
}

fn decoded(config: &Value, pointer: &str) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(config.pointer(pointer)?.as_str()?).ok()?).ok()
}

/// Whether it leads to this cluster as a member of the administrators' group, with at least half of its life left.
fn serves(text: &str, server: &str, ours: &Authority) -> bool {
    let Some(config) = parse(text) else { return false };
    let Some(certificate) = decoded(&config, "/users/0/user/client-certificate-data") else { return false };
    let left = certificates::validity(&certificate).map(|(_, until)| until - OffsetDateTime::now_utc());
    config.text("/clusters/0/cluster/server") == server
        && authority(&config).as_deref() == Some(ours.certificate())
        && certificates::subject(&certificate).is_some_and(|subject| subject.organizations() == [addons::ADMINS])
        && left.is_ok_and(|left| left > ADMIN_LIFE / 2)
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
        let old = text(server, authority.certificate(), &authority.issue(&master).unwrap());
        std::fs::write(&path, &old).unwrap();
        keep(&path, server, &authority).unwrap();
        let new = std::fs::read_to_string(&path).unwrap();
        assert_ne!(new, old);

        let saved_by_kubectl = serde_saphyr::to_string(&parse(&new).unwrap()).unwrap();
        std::fs::write(&path, &saved_by_kubectl).unwrap();
        keep(&path, server, &authority).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), saved_by_kubectl);
    }
}
