//! Whether a backend serves the paths that an Ingress sends to it, and whether its pages stay within them.

use api_client::Selection;
use api_types::{
    ApiObject,
    core::{Pod, Service, ServicePort},
    networking::{HTTPIngressPath, Ingress, IngressServiceBackend, PathType},
};

use super::{
    pages,
    probe::{self, Page},
};
use crate::{Finding, ObjectRef, reader::Reader, text};

const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// The annotations that neither restrict who may send a request, nor change it in a way that is not followed here.
const HARMLESS: [&str; 8] = [
    "force-ssl-redirect",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-send-timeout",
    "rewrite-target",
    "ssl-redirect",
    "use-regex",
];
/// The number of paths that are tried for one backend.
const PATHS_MAX: usize = 3;

/// One path of an Ingress.
struct Route<'a> {
    host: &'a str,
    written: &'a str,
    /// What the backend is asked for.
    sent: String,
}

/// Adds the paths that the backend has served to `served`. The chain starts below the Service.
pub async fn finding(
    reader: &mut Reader<'_>,
    ingress: &Ingress,
    backend: &IngressServiceBackend,
    (service, port): (&Service, &ServicePort),
    served: &mut Vec<String>,
) -> Option<Finding> {
    let routes = routes(ingress, backend);
    let (pod, port) = pages::server(reader, service, port).await?;
    for route in &routes {
        let Ok(page) = probe::page(reader, &pod, port, &route.sent).await else {
            reader.unproven("whether the backends answer requests");
            continue;
        };
        if probe::redirects_forever(reader.client, &pod, port, &route.sent, &page).await {
            return Some(redirect_loop(&route.sent, page.code).at(ObjectRef::of(&*pod)));
        }
        if page.is_redirect() {
            reader.unproven(pages::REDIRECT_TARGET);
        }
        let found = match page.code {
            200..=399 => {
                served.push(route.written.to_owned());
                unrouted(reader, ingress, route, links(&page, port)).await
            }
            404 if route.sent != "/" => not_rewritten(reader, &pod, port, route, &routes).await,
            code => pages::failure(reader, &pod, port, &route.sent, code).await,
        };
        if let Some(finding) = found {
            return Some(finding.at(ObjectRef::of(&*pod)));
        }
        if page.code >= 400 {
            reader.unproven("whether the backends serve other pages, or serve them to other clients");
        }
    }
    None
}

fn redirect_loop(path: &str, code: u16) -> Finding {
    let cause = format!(
        "The proxy sends plain HTTP, and the backend redirects {path} to the same path without end (status {code}), \
         most likely to get HTTPS."
    );
    let next = "Turn the program's redirect to HTTPS off, make it trust X-Forwarded-Proto, or send the Ingress to its \
                TLS port, with the appProtocol https.";
    Finding::new("RedirectLoop", cause, next)
}

/// The requests go past the proxy, so there are only those that any of its clients could have sent. An exact path is
/// often an action, such as a webhook, and is left alone.
fn routes<'a>(ingress: &'a Ingress, backend: &IngressServiceBackend) -> Vec<Route<'a>> {
    let mut annotations = ingress.metadata.annotations.keys().filter_map(|key| key.strip_prefix(NGINX));
    let target = ingress.annotation(&format!("{NGINX}rewrite-target"));
    if annotations.any(|name| !HARMLESS.contains(&name)) || !matches!(target, None | Some("/" | "/$1" | "/$2")) {
        return Vec::new();
    }
    let mut routes = Vec::new();
    for (host, path) in paths(ingress) {
        let written = path.path.as_str();
        let sent = if target.is_some() { "/".to_owned() } else { format!("{}/", written.trim_end_matches('/')) };
        let is_own = path.backend.service.as_deref() == Some(backend);
        if is_own && path.path_type != Some(PathType::Exact) && is_plain(&sent) {
            routes.push(Route { host, written, sent });
        }
    }
    routes.truncate(PATHS_MAX);
    routes
}

fn paths(ingress: &Ingress) -> Vec<(&str, &HTTPIngressPath)> {
    let mut all = Vec::new();
    for rule in &ingress.spec.rules {
        let Some(http) = rule.http.as_deref() else { continue };
        all.extend(http.paths.iter().map(|path| (rule.host.as_str(), path)));
    }
    all
}

/// The path becomes part of a request with the caller's credentials, and must not lead out of the pod's proxy.
fn is_plain(path: &str) -> bool {
    path.starts_with('/') && !path.contains("//") && path.chars().all(is_literal)
}

fn is_literal(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "/-_".contains(letter)
}

/// A working API often has nothing at its bare prefix, so any sign that the program knows the prefix clears it.
async fn not_rewritten(
    reader: &mut Reader<'_>,
    pod: &Pod,
    port: i32,
    route: &Route<'_>,
    all: &[Route<'_>],
) -> Option<Finding> {
    let prefix = route.sent.trim_end_matches('/');
    if all.iter().any(|other| other.sent == "/") || is_probed_below(pod, prefix) {
        return None;
    }
    let bare = probe::page(reader, pod, port, prefix).await.ok()?;
    if bare.code != 404 || !probe::page(reader, pod, port, "/").await.ok()?.is_success() {
        return None;
    }
    let log = reader.recent_log(pod, &pod.spec.containers.first()?.name).await.unwrap_or_default();
    if log.lines().any(|line| line.contains(&route.sent) && line.contains(" 200")) {
        return None;
    }
    let cause = format!("The Ingress passes the path {prefix} on, and the backend answers it with 404, but serves /.");
    let next = format!(
        "Unless the program serves longer paths below {prefix}, give it that base path, or remove the prefix with the \
         annotation {NGINX}rewrite-target."
    );
    Some(Finding::new("PathNotServed", cause, next))
}

fn is_probed_below(pod: &Pod, prefix: &str) -> bool {
    let all = pod.spec.containers.iter().flat_map(|it| [&it.readiness_probe, &it.liveness_probe, &it.startup_probe]);
    all.flatten().any(|probe| probe.http_get.as_ref().is_some_and(|get| get.path.starts_with(prefix)))
}

/// The paths from the root that a browser needs for this page: its redirect, base, scripts and styles. The API server
/// has put its own path before each of them.
fn links(page: &Page, port: i32) -> Vec<String> {
    let is_needed = |tag: &&str| {
        tag.starts_with("script") || tag.starts_with("base") || tag.starts_with("link") && tag.contains("stylesheet")
    };
    let tags = page.body.split('<').filter_map(|rest| Some(rest.split_once('>')?.0)).filter(is_needed);
    let marker = format!(":{port}/proxy");
    let rests = tags.chain([page.location.as_str()]).filter_map(|tag| Some(tag.split_once(marker.as_str())?.1));
    // A query may hold a token.
    let paths = rests.filter_map(|rest| rest.split(['"', '\'', ' ', '?', '#', ';']).next());
    paths.filter(|path| path.starts_with('/')).map(str::to_owned).collect()
}

async fn unrouted(
    reader: &mut Reader<'_>,
    ingress: &Ingress,
    route: &Route<'_>,
    mut links: Vec<String>,
) -> Option<Finding> {
    links.retain(|link| !takes(ingress, route.host, link));
    if links.is_empty() {
        return None;
    }
    // Ingresses of other namespaces may share the host, but not every user may list them.
    let (everywhere, own) = (Selection::all(), Selection::all().namespace(ingress.namespace()));
    let mut others = match reader.client.api::<Ingress>().list(&everywhere).await {
        Ok(all) => all,
        Err(_) => reader.client.api::<Ingress>().list(&own).await.unwrap_or_default(),
    };
    others
        .retain(|it| it.namespace() == ingress.namespace() || it.spec.rules.iter().any(|rule| rule.host == route.host));
    links.retain(|link| others.iter().all(|other| !takes(other, route.host, link)));
    let cause = format!("The page at {} needs {}, which no Ingress of its host routes.", route.written, links.first()?);
    let next =
        "Set the program's base path to that of the Ingress, route these paths too, or give it a host of its own.";
    let more = (links.len() > 1).then(|| format!("It also needs: {}", text::list(&links[1..])));
    Some(Finding::new("LinkNotRouted", cause, next).with(more))
}

/// Whether the Ingress may route this path. In doubt it does: only the literal start of each of its paths is compared.
fn takes(ingress: &Ingress, host: &str, link: &str) -> bool {
    let fits = |own: &str| host.is_empty() || host.ends_with(own.trim_start_matches('*'));
    ingress.spec.default_backend.is_some()
        || paths(ingress).into_iter().any(|(own, path)| {
            let start = path.path.split(|letter: char| !is_literal(letter)).next().unwrap_or("");
            fits(own) && link.starts_with(start.trim_end_matches('/'))
        })
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::{Value, json};

    use super::*;

    fn ingress(path: &str, path_type: &str, annotations: Value) -> Ingress {
        let path = json!({"path": path, "pathType": path_type, "backend": {"service": {"name": "web"}}});
        let spec = json!({"rules": [{"host": "a.test", "http": {"paths": [path]}}]});
        Ingress::from_json(&json!({"metadata": {"annotations": annotations}, "spec": spec})).unwrap()
    }

    #[test]
    fn only_plain_paths_that_are_open_to_all_are_requested() {
        let sent = |path: &str, path_type: &str, annotations: Value| -> String {
            let backend = IngressServiceBackend::from_json(&json!({"name": "web"})).unwrap();
            let ingress = ingress(path, path_type, annotations);
            routes(&ingress, &backend).into_iter().map(|route| route.sent).collect()
        };
        assert_eq!(sent("/", "Prefix", json!({})), "/");
        assert_eq!(sent("/api/v1", "Prefix", json!({})), "/api/v1/");
        let rewrite = json!({"nginx.ingress.kubernetes.io/rewrite-target": "/$2"});
        assert_eq!(sent("/app(/|$)(.*)", "ImplementationSpecific", rewrite), "/");
        assert_eq!(sent("/hook", "Exact", json!({})), "");
        assert_eq!(sent("/admin", "Prefix", json!({"nginx.ingress.kubernetes.io/auth-type": "basic"})), "");
        for path in ["/../../secrets", "/%2e%2e", "/a?b", "//a", "a", "/a/.*"] {
            assert_eq!(sent(path, "ImplementationSpecific", json!({})), "", "{path}");
        }
    }

    #[test]
    fn a_page_needs_its_scripts_styles_and_redirect_but_not_its_links() {
        let body = r#"<script src="@/app.js?token=1"></script><link href='@/a.css' rel=stylesheet><a href="@/other">
                      <link rel=icon href="@/icon.png"><script src="own.js"></script><base href="@/">"#;
        let proxy = "/api/v1/namespaces/a/pods/b:80/proxy";
        let page = Page { code: 200, location: format!("{proxy}/login"), body: body.replace('@', proxy) };
        assert_eq!(links(&page, 80), ["/app.js", "/a.css", "/", "/login"]);
    }

    #[test]
    fn a_path_is_routed_by_a_rule_of_its_host() {
        let app = ingress("/app(/|$)(.*)", "ImplementationSpecific", json!({}));
        assert!(takes(&app, "a.test", "/app/main.js") && takes(&ingress("/", "Prefix", json!({})), "a.test", "/a.js"));
        assert!(!takes(&app, "a.test", "/assets/main.js") && !takes(&app, "b.test", "/app/main.js"));
    }

    #[test]
    fn a_probe_shows_that_the_program_knows_a_prefix() {
        let container = json!({"livenessProbe": {"httpGet": {"path": "/api/health", "port": 80}}});
        let pod = Pod::from_json(&json!({"spec": {"containers": [container]}})).unwrap();
        assert!(is_probed_below(&pod, "/api") && !is_probed_below(&pod, "/shop"));
    }
}
