//! Which proxy a request uses. Source of the rules: Go, `golang.org/x/net/http/httpproxy`.
//!
//! `hyper_util`'s matcher has curl's rules instead: it reads `ALL_PROXY`, proxies loopback addresses, and knows neither
//! ports nor `*.example.org` in `NO_PROXY`.

use std::{io, net::IpAddr};

use http::Uri;
use ipnet::IpNet;

use crate::{
    InvalidProxy, Proxy, host_and_port,
    urls::{is_https, is_loopback},
};

/// The proxies for both schemes, and the hosts that use none. The default has no proxy.
#[derive(Clone, Default)]
pub struct Proxies {
    /// An invalid value fails only the requests that would use it.
    http: Option<Result<Proxy, InvalidProxy>>,
    https: Option<Result<Proxy, InvalidProxy>>,
    exemptions: Vec<Exemption>,
}

/// An entry of `NO_PROXY`.
#[derive(Clone)]
struct Exemption {
    hosts: Hosts,
    /// `None` matches all ports.
    port: Option<u16>,
}

#[derive(Clone)]
enum Hosts {
    All,
    /// Loopback and link-local addresses, which mean something else on the proxy's machine.
    Local,
    Range(IpNet),
    /// `example.org`, which includes its subdomains.
    Domain(String),
    /// `.example.org` or `*.example.org`, stored as the former.
    Subdomains(String),
}

impl Proxies {
    /// Reads `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, or else their lowercase forms.
    #[must_use]
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Like [`from_env`](Self::from_env), with `variable` as the environment.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| {
            [name, &name.to_ascii_lowercase()].into_iter().filter_map(&variable).find(|value| !value.is_empty())
        };
        let parse = |url: String| if url.contains("://") { url.parse() } else { format!("http://{url}").parse() };
        let mut exemptions = vec![Exemption { hosts: Hosts::Local, port: None }];
        exemptions.extend(read("NO_PROXY").unwrap_or_default().split(',').filter_map(Exemption::parse));
        Self { http: read("HTTP_PROXY").map(parse), https: read("HTTPS_PROXY").map(parse), exemptions }
    }

    /// One proxy for every request, as with a kubeconfig's `proxy-url`.
    #[must_use]
    pub fn always(proxy: Proxy) -> Self {
        Self { http: Some(Ok(proxy.clone())), https: Some(Ok(proxy)), exemptions: Vec::new() }
    }

    pub(crate) fn select(&self, url: &Uri) -> io::Result<Option<&Proxy>> {
        let (variable, proxy) = if is_https(url) { ("HTTPS_PROXY", &self.https) } else { ("HTTP_PROXY", &self.http) };
        let Some(proxy) = proxy else { return Ok(None) };
        let (host, port) = host_and_port(url);
        let host = host.to_ascii_lowercase();
        if self.exemptions.iter().any(|exemption| exemption.matches(&host, port)) {
            return Ok(None);
        }
        proxy.as_ref().map(Some).map_err(|error| io::Error::other(format!("{variable} is {error}")))
    }
}

impl Exemption {
    /// As in Go, an entry that cannot be parsed matches nothing.
    fn parse(entry: &str) -> Option<Self> {
        let entry = entry.trim().to_ascii_lowercase();
        if entry == "*" {
            return Some(Self { hosts: Hosts::All, port: None });
        }
        if let Some(range) = entry.parse().ok().or_else(|| entry.parse::<IpAddr>().ok().map(IpNet::from)) {
            return Some(Self { hosts: Hosts::Range(range), port: None });
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, "")) => (host, None),
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (entry.as_str(), None),
        };
        let hosts = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => Hosts::Range(address.into()),
            Err(_) if host.is_empty() => return None,
            Err(_) if host.starts_with("*.") => Hosts::Subdomains(host[1..].to_owned()),
            Err(_) if host.starts_with('.') => Hosts::Subdomains(host.to_owned()),
            Err(_) => Hosts::Domain(host.to_owned()),
        };
        Some(Self { hosts, port })
    }

    /// Names are not resolved, so a range matches only a URL with an address.
    fn matches(&self, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let matches_host = match (&self.hosts, address) {
            (Hosts::All, _) => true,
            (Hosts::Local, Some(IpAddr::V4(address))) if address.is_link_local() => true,
            (Hosts::Local, _) => is_loopback(host),
            (Hosts::Range(range), Some(address)) => range.contains(&address),
            (Hosts::Domain(domain), None) => is_in_domain(host, domain),
            (Hosts::Subdomains(suffix), None) => host.ends_with(suffix),
            _ => false,
        };
        matches_host && self.port.is_none_or(|own| own == port)
    }
}

/// Whether `host` is `domain` or one of its subdomains.
pub(crate) fn is_in_domain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The address of the proxy for `url`. Nothing is contacted.
    fn selected(variables: &[(&str, &str)], url: &str) -> io::Result<Option<String>> {
        let variable = |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).into());
        let proxies = Proxies::from_variables(variable);
        let proxy = proxies.select(&url.parse().unwrap())?;
        Ok(proxy.map(Proxy::address).map(|(host, port)| crate::join_host_port(host, port)))
    }

    #[test]
    fn each_scheme_has_its_own_variable() {
        let cases: [(&[_], _, _); 9] = [
            (&[("HTTPS_PROXY", "p:1"), ("https_proxy", "q:2")], "https://a.test", Some("p:1")),
            (&[("HTTPS_PROXY", ""), ("https_proxy", "q:2")], "https://a.test", Some("q:2")),
            (&[("HTTPS_PROXY", "p:1")], "http://a.test", None),
            (&[("HTTP_PROXY", "p:1")], "https://a.test", None),
            (&[("ALL_PROXY", "p:1")], "https://a.test", None),
            (&[("http_proxy", "p")], "http://a.test", Some("p:80")),
            (&[("HTTP_PROXY", "me:p@ss@[2001:db8::1]:1")], "http://a.test", Some("[2001:db8::1]:1")),
            (&[("HTTP_PROXY", "https://p/")], "http://a.test", Some("p:443")),
            (&[("HTTP_PROXY", "socks5h://p")], "http://a.test", Some("p:1080")),
        ];
        for (variables, url, proxy) in cases {
            assert_eq!(selected(variables, url).unwrap().as_deref(), proxy, "{variables:?} {url}");
        }
    }

    #[test]
    fn an_invalid_proxy_fails_only_its_own_requests() {
        let variables = [("HTTPS_PROXY", "ftp://me:secret@p"), ("NO_PROXY", "b.test")];
        let error = selected(&variables, "https://a.test").unwrap_err();
        assert_eq!(error.to_string(), "HTTPS_PROXY is not an http://, https:// or socks5:// URL");
        assert_eq!(selected(&variables, "https://b.test").unwrap(), None);
    }

    #[test]
    fn no_proxy_has_the_rules_of_go() {
        for (entries, exempt, proxied) in [
            ("", "localhost 127.0.0.2:1 [::1] [::ffff:127.0.0.1] 169.254.0.1", "a.test a.localhost 192.0.2.1"),
            ("a.test,*", "b.test 192.0.2.1", ""),
            (" A.test , ,b.test:", "a.test x.A.test:1 b.test", "xa.test a.test.x"),
            (".a.test", "x.a.test", "a.test"),
            ("*.a.test", "x.y.a.test", "a.test"),
            ("a.test:443,b.test:1", "a.test x.b.test:1", "a.test:1 b.test"),
            ("192.0.2.9/24,2001:db8::/32", "192.0.2.1:1 [2001:db8::1]", "198.51.100.1"),
            ("192.0.2.1,192.0.2.2:1", "192.0.2.1:2 192.0.2.2:1", "192.0.2.2"),
            ("2001:db8::1,[2001:db8::2]:1", "[2001:db8:0::1] [2001:db8::2]:1", "[2001:db8::2]"),
            ("2.1,192.0.2.*,:443,https://a.test,*a.test", "", "192.0.2.1 a.test"),
        ] {
            for (hosts, is_proxied) in [(exempt, false), (proxied, true)] {
                for host in hosts.split_whitespace() {
                    let proxy = selected(&[("HTTPS_PROXY", "p"), ("no_proxy", entries)], &format!("https://{host}"));
                    assert_eq!(proxy.unwrap().is_some(), is_proxied, "{host} with {entries:?}");
                }
            }
        }
    }
}
