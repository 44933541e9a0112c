//! The annotations of controllers other than ingress-nginx. Their values are not understood, so a name that suggests a
//! restriction closes what it may cover.

use super::annotations::{Note, Reach, UNSUPPORTED, list};

/// With their subdomains.
const DOMAINS: &str = "ingress.kubernetes.io nginx.org nginx.com haproxy.org haproxy.com haproxy-ingress.github.io \
    konghq.com traefik.io projectcontour.io contour.heptio.com apisix.apache.org ingress.cilium.io ingress.pomerium.io \
    zalando.org higress.io ingress.citrix.com virtual-server.f5.com ingress.appscode.com router.openshift.io \
    getambassador.io k8s.ngrok.com bunkerweb.io ako.vmware.com ingress.bluemix.net networking.gke.io";
/// Parts of names, in lower case with dashes.
const OF_HOSTS: &str = "server-snippet frontend-config config-frontend tls.options auth-tls mutual-auth client-ca \
    client-cert verify-client mtls";
const OF_PATHS: &str = "auth source-range allow-list allowlist allowed whitelist white-list deny blacklist black-list \
    block cidr security-group prefix-lists middleware entrypoints snippet config-backend plugin polic jwt oidc waf \
    modsec app-protect shield rate-limit ratelimit limit-r limit-conn skipper-filter skipper-predicate skipper-routes \
    conditions. satisfy";
/// Names with one of those parts that restrict nothing.
const EXCEPTIONS: &str =
    "cors ssl-policy ssl-negotiation-policy retry-policy lb-policy traffic-policy-local realm frame-deny";

pub enum Meaning {
    /// Only requests with TLS are served.
    RequiresHttps,
    Nothing,
    Unhonoured(Note),
}

pub fn meaning(key: &str, value: &str) -> Meaning {
    let Some((domain, name)) = key.split_once('/') else { return Meaning::Nothing };
    let is_below = |known: &str| domain.strip_suffix(known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let closes = match (key, value.trim()) {
        ("kubernetes.io/ingress.allow-http", "false") => return Meaning::RequiresHttps,
        // Any entry point but those of ports 80 and 443 may be a private one.
        ("traefik.ingress.kubernetes.io/router.entrypoints", names)
            if list(names).all(|name| matches!(name, "web" | "http" | "websecure" | "https")) =>
        {
            let is_secure = list(names).next().is_some() && !list(names).any(|name| matches!(name, "web" | "http"));
            return if is_secure { Meaning::RequiresHttps } else { Meaning::Nothing };
        }
        ("alb.ingress.kubernetes.io/scheme", "internal") | ("appgw.ingress.kubernetes.io/use-private-ip", "true") => {
            Some(Reach::ForeignPaths)
        }
        _ if !DOMAINS.split(' ').any(is_below) => return Meaning::Nothing,
        (_, value) => reach(name, value).map(|reach| reach.max(Reach::ForeignPaths)),
    };
    let cause = if closes.is_some() {
        "is for another controller and may restrict access"
    } else {
        "is for another controller"
    };
    Meaning::Unhonoured(Note::new(UNSUPPORTED, key, cause, closes))
}

/// Guesses what an unknown annotation restricts.
fn reach(name: &str, value: &str) -> Option<Reach> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let has = |parts: &str| parts.split(' ').any(|part| name.contains(part));
    // With a name such as `allow-unauthenticated`, "false" is the restriction.
    let is_off = matches!(value, "false" | "off" | "none") && !has("allow disable");
    if is_off || has(EXCEPTIONS) {
        None
    } else if has(OF_HOSTS) {
        Some(Reach::Hosts)
    } else {
        has(OF_PATHS).then_some(Reach::Paths)
    }
}
