//! The ConfigMap `kube-system/rudder-ingress`. An invalid value gets an event, and never turns a protection off.

use std::net::IpAddr;

use api_client::Key;
use api_types::{ApiObject as _, core::ConfigMap, networking::IngressClass};
use ipnet::IpNet;

use super::{Problem, Subject, ingress::restrictions};
use crate::config;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "rudder-ingress";
pub const ISOLATE: &str = "isolate-namespaces";
/// The annotation of the built-in IngressClass that adds to `trusted-proxies`.
const TRUSTED_PROXIES: &str = "rudder.io/trusted-proxies";
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Less would not hold the buffers of a few connections.
const MIN_MEMORY_LIMIT: u64 = 64 << 20;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub proxy: config::Settings,
    /// The addresses and names that statuses have in place of the nodes'.
    pub published: Vec<String>,
    /// Present if `acme-email` is set and all `acme-` keys are valid.
    pub acme: Option<Acme>,
    /// Whether `acme-email` is set but a key is invalid. Nothing is ordered then, and certificates stay in use.
    pub is_acme_paused: bool,
    /// The domain of the Services' names. Only nodes know it, so it must not decide a status.
    pub cluster_domain: String,
    /// Whether the ConfigMap says if namespaces are isolated.
    pub has_isolation_key: bool,
    /// An unknown key that may be meant to restrict access to all sites, such as ingress-nginx's `global-auth-url`.
    pub unknown_restriction: Option<String>,
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acme {
    pub email: String,
    /// An `https` URL.
    pub directory: String,
    /// The CA certificates of the directory's server in PEM, in place of the machine's.
    pub ca: Option<String>,
    /// In lower case. If there are any, only these names and those below them get certificates.
    pub domains: Vec<String>,
}

impl Settings {
    /// `class` is the built-in IngressClass.
    pub fn parse(map: Option<&ConfigMap>, class: Option<&IngressClass>) -> Self {
        let mut settings = Self::default();
        if let Some(map) = map {
            settings.read(map);
        }
        if let Some(class) = class
            && let Err(cause) =
                add_networks(&mut settings.proxy.trusted_proxies, class.annotation(TRUSTED_PROXIES).unwrap_or_default())
        {
            settings.warn(class.into(), "InvalidAnnotation", format!("{TRUSTED_PROXIES} {cause}"));
        }
        settings
    }

    /// Returns the Service that a name such as `auth.tools.svc.cluster.local` stands for.
    pub(crate) fn service_of(&self, host: &str) -> Option<Key> {
        let is_internal = |domain: &str| {
            domain.rsplit('.').next() == Some("local") || domain == self.cluster_domain.trim_end_matches('.')
        };
        match host.trim_end_matches('.').splitn(4, '.').collect::<Vec<_>>()[..] {
            [name, namespace, "svc"] => Some(Key::new(namespace, name)),
            [name, namespace, "svc", domain] if is_internal(domain) => Some(Key::new(namespace, name)),
            _ => None,
        }
    }

    fn read(&mut self, map: &ConfigMap) {
        let mut acme = Acme { directory: LETS_ENCRYPT.into(), ..Acme::default() };
        let mut is_acme_valid = true;
        for (key, value) in &map.data {
            if let Err(cause) = self.set(key, value.trim(), &mut acme) {
                // A misspelt key may have been meant to narrow the domains, or to name another authority.
                is_acme_valid &= !key.starts_with("acme");
                self.warn(map.into(), "InvalidSetting", format!("{key} {cause}"));
            }
        }
        self.is_acme_paused = !acme.email.is_empty() && !is_acme_valid;
        self.acme = (!acme.email.is_empty() && is_acme_valid).then_some(acme);
    }

    /// The error is the end of a sentence about the key.
    fn set(&mut self, key: &str, value: &str, acme: &mut Acme) -> Result<(), String> {
        let require = |is_valid: bool, what: &str| if is_valid { Ok(()) } else { Err(format!("must be {what}")) };
        match key {
            "access-log" => {
                // Whoever sets the key to something else than "false" most likely wants the log.
                self.proxy.has_access_log = value != "false";
                require(matches!(value, "true" | "false"), "\"true\" or \"false\"")
            }
            "compression" => {
                self.proxy.compresses = value == "true";
                require(matches!(value, "true" | "false"), "\"true\" or \"false\"")
            }
            "memory-limit" => {
                self.proxy.memory_limit = bytes(value).filter(|limit| *limit >= MIN_MEMORY_LIMIT);
                require(self.proxy.memory_limit.is_some(), "a size such as 256Mi, and at least 64Mi")
            }
            ISOLATE => {
                self.has_isolation_key = true;
                self.proxy.shares_hosts = value == "false";
                require(matches!(value, "true" | "false"), "\"true\" or \"false\"")
            }
            "trusted-proxies" => add_networks(&mut self.proxy.trusted_proxies, value),
            "proxy-protocol" => add_networks(&mut self.proxy.proxy_protocol, value),
            "published-addresses" => {
                let is_name = |word: &str| is_domain(word) && word.ends_with(|last: char| last.is_ascii_alphabetic());
                let parse = |word: &str| match word.parse::<IpAddr>() {
                    Ok(address) => Some(address.to_canonical().to_string()),
                    Err(_) => is_name(word).then(|| word.to_ascii_lowercase()),
                };
                self.published = words(value).filter_map(parse).collect();
                require(self.published.len() == words(value).count(), "a list of IP addresses or DNS names")
            }
            "private-backends" => add_networks(&mut self.proxy.reach.allowed, value),
            "acme-email" => {
                value.clone_into(&mut acme.email);
                let is_address =
                    value.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && is_domain(domain));
                require(value.is_empty() || (is_address && words(value).count() == 1), "one email address")
            }
            "acme-directory" => {
                value.clone_into(&mut acme.directory);
                require(value.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https")), "an https URL")
            }
            "acme-ca" => {
                acme.ca = Some(value.to_owned());
                require(value.contains("-----BEGIN CERTIFICATE-----"), "CA certificates in PEM")
            }
            "acme-domains" => {
                acme.domains = words(value).map(str::to_ascii_lowercase).collect();
                let is_valid = !acme.domains.is_empty() && acme.domains.iter().all(|domain| is_domain(domain));
                require(is_valid, "a list of domains such as example.com, without wildcards")
            }
            _ if restrictions::typos(key, ISOLATE).is_some() && value != "false" => {
                self.has_isolation_key = true;
                Err(format!("is not a setting, and is taken for {ISOLATE}"))
            }
            _ if !key.starts_with("acme") && restrictions::of_setting(key, value).is_some() => {
                self.unknown_restriction = Some(key.to_owned());
                Err("is not a setting and may restrict access, so all sites get 503".into())
            }
            _ => Err("is not a setting".into()),
        }
    }

    fn warn(&mut self, subject: Subject, reason: &'static str, message: String) {
        self.problems.push(Problem { subject, reason, message });
    }
}

/// Adds the valid networks of a list.
fn add_networks(networks: &mut Vec<IpNet>, list: &str) -> Result<(), String> {
    let mut result = Ok(());
    for word in words(list) {
        match word.parse::<IpNet>().or_else(|_| word.parse::<IpAddr>().map(Into::into)) {
            Ok(network) => networks.push(network),
            Err(_) => result = Err(format!("has {word:?}, which is no network")),
        }
    }
    result
}

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(|it: char| it == ',' || it.is_whitespace()).filter(|word| !word.is_empty())
}

fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-'))
}

fn bytes(size: &str) -> Option<u64> {
    let units = [("Mi", 1 << 20), ("Gi", 1 << 30), ("M", 1_000_000), ("G", 1_000_000_000), ("", 1)];
    units.into_iter().find_map(|(suffix, unit)| size.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::fixture::decode;

    fn parsed(data: Value) -> Settings {
        let class = decode(&json!({"metadata": {"annotations": {TRUSTED_PROXIES: "2001:db8::1"}}}));
        Settings::parse(Some(&decode(&json!({"data": data}))), Some(&class))
    }

    #[test]
    fn valid_settings_are_read_and_the_class_adds_its_proxies() {
        let settings = parsed(json!({
            "acme-email": "a@example.com\n", "acme-domains": "Example.com, b.org", "access-log": "true",
            "memory-limit": "256Mi", "trusted-proxies": "192.0.2.0/24",
        }));
        assert_eq!(settings.problems, []);
        assert_eq!(format!("{:?}", settings.proxy.trusted_proxies), "[192.0.2.0/24, 2001:db8::1/128]");
        assert_eq!((settings.proxy.has_access_log, settings.proxy.memory_limit), (true, Some(256 << 20)));
        let acme = settings.acme.unwrap();
        assert_eq!((&*acme.directory, acme.domains.join(" ")), (LETS_ENCRYPT, "example.com b.org".into()));
    }

    #[test]
    fn an_invalid_setting_widens_nothing() {
        let invalid = [("acme-domains", "*.a.org"), ("acme-domains", ""), ("acme-domain", "a.org"), ("acme-ca", "x")];
        for (key, value) in invalid.into_iter().chain([("acme-directory", "http://ca.test")]) {
            let settings = parsed(json!({"acme-email": "a@example.com", key: value}));
            assert_eq!((settings.acme, settings.is_acme_paused, settings.problems.len()), (None, true, 1), "{key}");
        }
        let settings = parsed(json!({"memory-limit": "99999999999Gi", "trusted-proxies": "all"}));
        assert_eq!((settings.proxy.memory_limit, settings.proxy.trusted_proxies.len()), (None, 1));
        assert_eq!(settings.problems.len(), 2);
        let settings = parsed(json!({"private-backends": "true, 10.1.0.0/16"}));
        assert_eq!(
            (format!("{:?}", settings.proxy.reach.allowed), settings.problems.len()),
            ("[10.1.0.0/16]".into(), 1)
        );
    }

    #[test]
    fn a_service_is_named_in_the_clusters_domain() {
        let settings = Settings { cluster_domain: "k8s.example".into(), ..Settings::default() };
        for host in ["auth.tools.svc", "auth.tools.svc.cluster.local.", "auth.tools.svc.k8s.example"] {
            assert_eq!(settings.service_of(host), Some(Key::new("tools", "auth")), "{host}");
        }
        assert_eq!(settings.service_of("auth.tools.svc.other.example"), None);
    }
}
