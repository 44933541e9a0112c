//! What the program around the kubelet knows about images: registry logins, mirrors, and imported images.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::runtime::cri::AuthConfig;

/// The image settings of an [`Embedding`](crate::Embedding). Registries and mirrors are named by `host` or `host:port`.
#[derive(Clone, Default)]
pub struct Images {
    logins: BTreeMap<String, AuthConfig>,
    mirrors: BTreeMap<String, Vec<String>>,
    imported: Option<watch::Receiver<Option<Vec<String>>>>,
}

impl Images {
    /// Adds credentials that every pod may use. They are sent to `host` only.
    pub fn with_login(mut self, host: &str, username: &str, password: &str, identity_token: &str) -> Self {
        let username = username.into();
        let password = password.into();
        let identity_token = identity_token.into();
        let login = AuthConfig { username, password, identity_token, ..AuthConfig::default() };
        self.logins.insert(host.to_owned(), for_host(login, host));
        self
    }

    /// Declares the mirrors that the runtime asks before `registry`. `*` stands for every other registry.
    pub fn with_mirrors(mut self, registry: &str, hosts: Vec<String>) -> Self {
        self.mirrors.insert(registry.to_owned(), hosts);
        self
    }

    /// Keeps the named images from garbage collection. While the value is `None` an import is in progress, so the
    /// kubelet removes no image, and waits before it pulls a missing one.
    pub fn with_imported(mut self, names: watch::Receiver<Option<Vec<String>>>) -> Self {
        self.imported = Some(names);
        self
    }

    /// The names of the imported images, or `None` during an import.
    pub(crate) fn imported(&self) -> Option<Vec<String>> {
        self.imported.as_ref().map_or(Some(Vec::new()), |names| names.borrow().clone())
    }

    pub(crate) async fn import_finished(&self) {
        if let Some(mut names) = self.imported.clone() {
            // An importer that is gone imports nothing more.
            let _ = names.wait_for(Option::is_some).await;
        }
    }

    fn mirrors(&self, registry: &str) -> &[String] {
        self.mirrors.get(registry).or(self.mirrors.get("*")).map_or(&[], Vec::as_slice)
    }

    /// The logins to try for a repository. A pull carries one, so those of the mirrors come first.
    pub(crate) fn logins(&self, repository: &str) -> Vec<AuthConfig> {
        let registry = registry(repository);
        let mirrors = self.mirrors(registry).iter().map(String::as_str).filter(|host| *host != registry);
        mirrors.chain([registry]).filter_map(|host| self.logins.get(host).cloned()).collect()
    }

    /// Keeps a registry's credentials from its mirrors: containerd offers them to every host unless they name one.
    pub(crate) fn restrict(&self, auth: AuthConfig, repository: &str) -> AuthConfig {
        let registry = registry(repository);
        if self.mirrors(registry).is_empty() { auth } else { for_host(auth, registry) }
    }
}

fn registry(repository: &str) -> &str {
    repository.split_once('/').map_or(repository, |(host, _)| host)
}

fn for_host(auth: AuthConfig, host: &str) -> AuthConfig {
    let host = if host == "docker.io" { "registry-1.docker.io" } else { host };
    AuthConfig { server_address: format!("https://{host}"), ..auth }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_login_names_its_own_host() {
        let images = Images::default()
            .with_mirrors("docker.io", vec!["cache:5000".into()])
            .with_login("docker.io", "hub", "1", "")
            .with_login("cache:5000", "cache", "2", "");
        let logins = images.logins("docker.io/library/nginx");
        let logins: Vec<_> = logins.iter().map(|login| (&*login.username, &*login.server_address)).collect();
        assert_eq!(logins, [("cache", "https://cache:5000"), ("hub", "https://registry-1.docker.io")]);
        assert!(images.logins("docker.io.example/app").is_empty());

        let address = |repository| images.restrict(AuthConfig::default(), repository).server_address;
        assert_eq!([address("docker.io/a/b"), address("quay.example/a")], ["https://registry-1.docker.io", ""]);
    }
}
