//! `/statusz` and `/flagz`: text for people, or the kinds `Statusz` and `Flagz` of `config.k8s.io` as JSON or YAML.

use api_client::{Body, body};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};

use crate::{Options, node::VERSION, time::Time};

const GROUP: &str = "config.k8s.io";
const DEPRECATED: &str = "v1alpha1";
const VERSIONS: [&str; 2] = [DEPRECATED, "v1beta1"];
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const TEXT: &str = "text/plain";

/// The first segments of the server's paths, each with the feature gate that turns it off.
const PATHS: [(&str, Option<&str>); 15] = [
    ("/attach", None),
    ("/checkpoint", Some("ContainerCheckpoint")),
    ("/configz", None),
    ("/containerLogs", None),
    ("/exec", None),
    ("/flagz", Some("ComponentFlagz")),
    ("/healthz", None),
    ("/logs", None),
    ("/metrics", None),
    ("/pods", None),
    ("/portForward", None),
    ("/run", None),
    ("/runningpods", None),
    ("/stats", None),
    ("/statusz", None),
];

pub fn statusz(options: &Options, started: Time, headers: &HeaderMap) -> Response<Body> {
    let paths = PATHS.iter().filter(|(_, gate)| gate.is_none_or(|gate| options.is_enabled(gate)));
    let paths: Vec<&str> = paths.map(|(path, _)| *path).collect();
    let up = Time::now().since(started).as_secs();
    let started = started.rfc3339();
    let binary = VERSION.trim_start_matches('v');
    let emulated = binary.rsplit_once('.').map_or(binary, |(minor, _)| minor);
    let text = format!(
        "\nStarted: {started}\nUp: {} hr {:02} min {:02} sec\nBinary version: {binary}\nEmulation version: {emulated}\n\
         Paths: {}\n",
        up / 3600,
        up / 60 % 60,
        up % 60,
        paths.join(" "),
    );
    let fields = json!({
        "startTime": started, "uptimeSeconds": up, "goVersion": "", "binaryVersion": binary,
        "emulationVersion": emulated, "paths": paths,
    });
    respond("Statusz", &text, fields, headers)
}

pub fn flagz(options: &Options, headers: &HeaderMap) -> Response<Body> {
    let flags = options.flag_values();
    let lines: Vec<String> = flags.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    respond("Flagz", &lines.concat(), json!({"flags": flags}), headers)
}

fn respond(kind: &str, text: &str, mut object: Value, headers: &HeaderMap) -> Response<Body> {
    let page = kind.to_lowercase();
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    match negotiate(accept.unwrap_or_default(), kind) {
        Some((_, "")) => {
            let head = format!("\nkubelet {page}\nWarning: the format of this page may change; do not parse it.\n");
            response("text/plain; charset=utf-8", head + text)
        }
        Some((media, version)) => {
            object["kind"] = kind.into();
            object["apiVersion"] = format!("{GROUP}/{version}").into();
            object["metadata"] = json!({"name": "kubelet"});
            let yaml = || serde_saphyr::to_string(&object).expect("JSON can be written as YAML");
            let mut response = response(media, if media == YAML { yaml() } else { object.to_string() });
            if version == DEPRECATED {
                let warning = HeaderValue::from_static("299 - \"config.k8s.io/v1alpha1 is deprecated; use v1beta1\"");
                response.headers_mut().insert(header::WARNING, warning);
            }
            response
        }
        None => {
            let status = json!({
                "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "NotAcceptable",
                "message": format!("only the following media types are accepted: {JSON}, {YAML}, {TEXT}"), "code": 406,
            });
            let mut response = response(JSON, status.to_string());
            *response.status_mut() = StatusCode::NOT_ACCEPTABLE;
            response
        }
    }
}

fn response(media: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(body(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

/// The media type and the kind's version, which is empty for text. JSON and YAML are served only to a client that names
/// the kind: `application/json;as=Statusz;g=config.k8s.io;v=v1beta1`.
fn negotiate(accept: &str, kind: &str) -> Option<(&'static str, &'static str)> {
    if accept.trim().is_empty() {
        return Some((TEXT, ""));
    }
    let offers = accept.split(',').filter_map(|clause| {
        let mut parts = clause.split(';').map(str::trim);
        let range = parts.next()?;
        let parameter = |name: &str| parts.clone().find_map(|part| part.strip_prefix(name)).unwrap_or_default();
        let (media, version) = match (parameter("as="), parameter("g="), parameter("v=")) {
            ("", "", "") => (&[TEXT][..], ""),
            (named, GROUP, version) if named == kind => {
                (&[JSON, YAML][..], *VERSIONS.iter().find(|one| **one == version)?)
            }
            _ => return None,
        };
        let media = media.iter().find(|media| {
            range == **media || range == "*/*" || range.strip_suffix('*').is_some_and(|start| media.starts_with(start))
        })?;
        Some((parameter("q=").parse::<f32>().unwrap_or(1.0), range.matches('*').count(), (*media, version)))
    });
    // The highest quality wins, then the fewest wildcards, then the first.
    offers.min_by(|one, other| other.0.total_cmp(&one.0).then(one.1.cmp(&other.1))).map(|(_, _, offer)| offer)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[test]
    fn structured_forms_must_be_asked_for_by_kind() {
        let beta = "as=Flagz;g=config.k8s.io;v=v1beta1";
        for (accept, expected) in [
            (String::new(), Some((TEXT, ""))),
            ("application/json, */*".into(), Some((TEXT, ""))),
            (format!("*/*, application/json; {beta}"), Some((JSON, "v1beta1"))),
            (format!("text/plain;q=0.5,application/yaml;{beta}"), Some((YAML, "v1beta1"))),
            (format!("text/plain,application/json;{beta}"), Some((TEXT, ""))),
            ("application/json".into(), None),
            (format!("text/plain;{beta}"), None),
            (format!("application/vnd.kubernetes.protobuf;{beta}"), None),
            ("application/json;as=Flagz;g=config.k8s.io;v=v1".into(), None),
            ("application/json;as=Statusz;g=config.k8s.io;v=v1beta1".into(), None),
        ] {
            assert_eq!(negotiate(&accept, "Flagz"), expected, "{accept}");
        }
    }

    #[tokio::test]
    async fn the_deprecated_version_comes_with_a_warning() {
        let get = |accept: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            statusz(&Options::default(), Time::parse("2020-01-02T03:04:05Z"), &headers)
        };
        assert_eq!(get(JSON).status(), 406);
        let response = get("application/yaml;as=Statusz;g=config.k8s.io;v=v1alpha1");
        assert!(response.headers().contains_key(header::WARNING));
        let status: Value = serde_saphyr::from_slice(&response.collect().await.unwrap().to_bytes()).unwrap();
        let shown = ["apiVersion", "startTime", "emulationVersion"].map(|field| status[field].as_str().unwrap());
        assert_eq!(shown, ["config.k8s.io/v1alpha1", "2020-01-02T03:04:05Z", schema::version::RELEASE]);
    }
}
