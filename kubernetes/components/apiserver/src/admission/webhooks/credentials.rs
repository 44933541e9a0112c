//! Client credentials for admission webhooks: the users of a kubeconfig, each named after the host that it is for.

use std::path::Path;

use api_client::User;

use crate::{
    admission::error::ConfigError,
    transport::{Identity, Peer},
};

#[derive(Default)]
pub struct Credentials(Vec<(String, User)>);

impl Credentials {
    /// An empty path means no credentials.
    pub fn read(kubeconfig: &Path) -> Result<Credentials, ConfigError> {
        Ok(Credentials(if kubeconfig.as_os_str().is_empty() { Vec::new() } else { User::all(kubeconfig)? }))
    }

    pub fn apply_to(&self, peer: &Peer) -> Result<Peer, ConfigError> {
        let url: http::Uri =
            peer.url.parse().map_err(|source| ConfigError::WebhookUrl { url: peer.url.clone(), source })?;
        let found = names(&url).into_iter().find_map(|name| self.0.iter().find(|(known, _)| *known == name));
        let Some((_, user)) = found else { return Ok(peer.clone()) };
        Ok(Peer {
            identity: user.identity.clone().map(|(certificates, key)| Identity { certificates, key }),
            token: user.token.clone(),
            headers: user.headers.clone(),
            ..peer.clone()
        })
    }
}

/// The kubeconfig user names that match a URL, most specific first.
fn names(url: &http::Uri) -> Vec<String> {
    let host = url.host().unwrap_or("");
    let port = url.port_u16().unwrap_or(443);
    let wider = host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..]));
    let hosts = std::iter::once(host.to_owned()).chain(wider);
    let with_port = hosts.clone().map(|host| format!("{host}:{port}"));
    with_port.chain(hosts.filter(|_| port == 443)).chain(["*".to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_without_a_port_is_for_443_only() {
        let names = |url: &str| super::names(&url.parse().unwrap()).join(" ");
        assert_eq!(names("https://a.svc/x"), "a.svc:443 *.svc:443 a.svc *.svc *");
        assert_eq!(names("https://a.b.svc:8443"), "a.b.svc:8443 *.b.svc:8443 *.svc:8443 *");
    }
}
