//! The kubeconfig files that Rudder writes.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use apiserver::Identity;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use host::files;
use schema::ObjectExt as _;
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};
use tracing::warn;

use crate::certificates::{self, Authority, Error, Subject};

pub const ADMIN_USER: &str = "kubernetes-admin";
/// The group of `admin.conf`, under kubeadm's name. Unlike `system:masters` it has only what RBAC grants.
pub const ADMIN_GROUP: &str = "kubeadm:cluster-admins";
const ADMIN_LIFETIME: Duration = Duration::days(365);
const KEY: &str = "/users/0/user/client-key-data";

/// Writes `admin.conf`, unless the existing one is current. A renewed file keeps its owner. One for another authority
/// does not, because a new authority is how access is revoked.
pub fn ensure_admin(path: &Path, server: &str, authority: &Authority) -> Result<(), Error> {
    ensure_admin_at(path, server, authority, OffsetDateTime::now_utc())
}

fn ensure_admin_at(path: &Path, server: &str, authority: &Authority, now: OffsetDateTime) -> Result<(), Error> {
    let old = files::read_if_exists(path)?.unwrap_or_default();
    let config = parse(&old).unwrap_or_default();
    let trusted = self::authority(&config).unwrap_or_default();
    // A renewed authority has another certificate, but the same key.
    let has_same_keys = certificates::fingerprints(&trusted) == certificates::fingerprints(authority.certificate());
    let certificate = client_certificate(&config).filter(|certificate| has_same_keys && is_admins(certificate));
    let certificate = certificate.unwrap_or_default();
    if config.text("/clusters/0/cluster/server") == server
        && trusted == authority.certificate()
        && authority.is_current(&certificate, Some(ADMIN_LIFETIME), now)
    {
        if let Err(error) = convert_key(path, &old) {
            warn!(%error, path = %path.display(), "cannot rewrite the key in a form that Java clients read");
        }
        return Ok(());
    }
    let admin = Subject { user: ADMIN_USER, groups: &[ADMIN_GROUP], hosts: &[] };
    // With a clock that is behind, the new certificate would end before the one that it replaces.
    let lifetime =
        certificates::validity(&certificate).map_or(ADMIN_LIFETIME, |(_, until)| ADMIN_LIFETIME.max(until - now));
    let admin = authority.issue_at(&admin, Some(lifetime), now)?;
    let new = with_certificate(server, authority.certificate(), "rudder", "admin", &admin);
    if has_same_keys {
        let before = path.symlink_metadata();
        match before.and_then(|before| atomic_file::replace_owned(path, &new, 0o600, before.uid(), before.gid())) {
            Ok(()) => return Ok(()),
            Err(error) => warn!(%error, path = %path.display(), "cannot keep the file's owner"),
        }
    }
    Ok(files::write(path, &new, 0o600)?)
}

/// Earlier releases wrote the key as PKCS #8. All else in the file stays, as do its owner and mode.
fn convert_key(path: &Path, text: &str) -> anyhow::Result<()> {
    let config = parse(text).unwrap_or_default();
    let Some(key) = decoded(&config, KEY).and_then(|key| pki::with_sec1_key(&key)) else { return Ok(()) };
    let path = path.canonicalize()?;
    let before = path.metadata()?;
    let text = text.replace(config.text(KEY), &BASE64_STANDARD.encode(key));
    atomic_file::replace_owned(&path, text, 0o600, before.uid(), before.gid())?;
    Ok(std::fs::set_permissions(&path, before.permissions())?)
}

/// Returns a kubeconfig with a client certificate. `context` and `name` are the names of its entries.
pub fn with_certificate(server: &str, authority: &str, context: &str, name: &str, user: &Identity) -> String {
    let key = String::from_utf8_lossy(&user.key);
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "rudder", "cluster": {
            "server": server,
            "certificate-authority-data": BASE64_STANDARD.encode(authority),
        }}],
        "users": [{"name": name, "user": {
            "client-certificate-data": BASE64_STANDARD.encode(&user.certificates),
            "client-key-data": BASE64_STANDARD.encode(pki::with_sec1_key(&key).as_deref().unwrap_or(&key)),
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

fn is_admins(certificate: &str) -> bool {
    certificates::subject(certificate).is_some_and(|subject| subject.organizations() == [ADMIN_GROUP])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pkcs8_key_is_rewritten_as_sec1_and_nothing_else_changes() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let path = directory.path().join("admin.conf");
        let server = "https://10.0.0.1:6443";
        let admin = authority.issue(&Subject { user: ADMIN_USER, groups: &[ADMIN_GROUP], hosts: &[] }).unwrap();
        let new = with_certificate(server, authority.certificate(), "rudder", "admin", &admin);
        let config = parse(&new).unwrap();
        assert!(decoded(&config, KEY).unwrap().starts_with("-----BEGIN EC PRIVATE KEY-----"));
        for new in [new, serde_saphyr::to_string(&config).unwrap()] {
            let old = new.replace(config.text(KEY), &BASE64_STANDARD.encode(&admin.key));
            assert_ne!(old, new);
            std::fs::write(&path, old).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
            ensure_admin(&path, server, &authority).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), new);
            assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o640);
        }
    }

    #[test]
    fn the_owner_stays_until_the_authority_changes() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| Authority::open(directory.path(), name, name).unwrap());
        let path = directory.path().join("admin.conf");
        let owner = || path.metadata().map(|file| (file.uid(), file.gid())).unwrap();
        ensure_admin(&path, "https://10.0.0.1:6443", &old).unwrap();
        let own = owner();
        // Only root may give a file away.
        let given = std::os::unix::fs::chown(&path, Some(4321), Some(8765)).map_or(own, |()| (4321, 8765));

        let moved = "https://10.0.0.2:6443";
        ensure_admin(&path, moved, &old).unwrap();
        assert!(std::fs::read_to_string(&path).unwrap().contains(moved));
        assert_eq!((owner(), path.metadata().unwrap().mode() & 0o777), (given, 0o600));
        ensure_admin(&path, moved, &new).unwrap();
        assert_eq!(owner(), own);
    }

    #[test]
    fn a_file_for_system_masters_is_replaced_and_a_current_one_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let path = directory.path().join("admin.conf");
        let server = "https://10.0.0.1:6443";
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

    #[test]
    fn admin_conf_works_at_the_right_time_after_starts_with_any_clock() {
        let truth = OffsetDateTime::now_utc();
        let clocks = [-20_000, -400, 0, 365, 2200, 5000].map(|days| truth + Duration::days(days));
        for (first, second) in clocks.into_iter().flat_map(|first| clocks.map(|second| (first, second))) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("admin.conf");
            let start = |now| {
                let authority = Authority::open_at(directory.path(), "ca", "kubernetes", now).unwrap();
                ensure_admin_at(&path, "https://10.0.0.1:6443", &authority, now).unwrap();
                parse(&std::fs::read_to_string(&path).unwrap()).unwrap()
            };
            let works = |config: &Value, now| {
                [authority(config), client_certificate(config)].into_iter().all(|certificate| {
                    let (from, until) = certificates::validity(&certificate.unwrap()).unwrap();
                    from <= now && now < until
                })
            };
            assert!(works(&start(first), first) && works(&start(truth), truth), "{first}");
            let wrong = start(second);
            assert!(works(&wrong, second) && works(&wrong, truth), "{first}, then {second}");
            assert_eq!(start(truth), wrong, "{first}, then {second}");
        }
    }
}
