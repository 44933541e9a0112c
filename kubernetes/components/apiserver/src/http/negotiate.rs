//! Content negotiation. Source: apiserver, `pkg/endpoints/handlers/negotiation`.

use http::{HeaderMap, header};

use super::query::Query;
use crate::api::Status;

/// A supported media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Media {
    Json,
    Yaml,
    Protobuf,
}

/// The representation of an object, selected by the `as` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Form {
    Whole,
    /// `Table`, which `kubectl get` prints.
    Table,
    /// `PartialObjectMetadata`.
    Metadata,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Negotiated {
    pub media: Media,
    pub form: Form,
    /// The `meta.k8s.io` version (`v1` or `v1beta1`) of a `Table` or `PartialObjectMetadata`.
    pub form_version: &'static str,
    /// Whether JSON is pretty-printed.
    pub pretty: bool,
}

/// The media types and representations that an endpoint supports.
#[derive(Debug, Clone, Copy)]
pub struct EndpointRestrictions {
    pub protobuf: bool,
    /// Whether `PartialObjectMetadata` is supported.
    pub forms: bool,
    pub tables: bool,
    /// Whether the response is a watch stream, which cannot be YAML.
    pub stream: bool,
}

impl EndpointRestrictions {
    pub(crate) const OBJECT: EndpointRestrictions =
        EndpointRestrictions { protobuf: true, forms: true, tables: true, stream: false };
    /// For responses that are not objects of a resource, such as errors and discovery.
    pub const PLAIN: EndpointRestrictions =
        EndpointRestrictions { protobuf: true, forms: false, tables: false, stream: false };
}

impl Media {
    pub fn name(self) -> &'static str {
        match self {
            Media::Json => "application/json",
            Media::Yaml => "application/yaml",
            Media::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    const ALL: [Media; 3] = [Media::Json, Media::Yaml, Media::Protobuf];

    /// Returns the media type of a request body. The default is JSON.
    pub(crate) fn of_body(headers: &HeaderMap) -> Result<Media, Status> {
        let text = headers.get(header::CONTENT_TYPE).map_or("", |value| value.to_str().unwrap_or("?"));
        let name = text.split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        if name.is_empty() {
            return Ok(Media::Json);
        }
        Media::ALL
            .into_iter()
            .find(|media| media.name() == name)
            .ok_or_else(|| unsupported(&Media::ALL.map(Media::name)))
    }
}

pub fn unsupported(accepted: &[&str]) -> Status {
    let accepted = accepted.join(", ");
    let what = "the body of the request was in an unknown format - accepted media types include";
    Status::new(415, "UnsupportedMediaType", format!("{what}: {accepted}"))
}

impl Negotiated {
    pub fn json() -> Negotiated {
        Negotiated { media: Media::Json, form: Form::Whole, form_version: "v1", pretty: false }
    }

    pub fn read(headers: &HeaderMap, query: &Query, offer: EndpointRestrictions) -> Result<Negotiated, Status> {
        let is_pretty = wants_pretty(headers, query);
        let accept: Vec<&str> =
            headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
        let accept = accept.join(",");
        if accept.trim().is_empty() {
            return Ok(Negotiated { pretty: is_pretty, ..Negotiated::json() });
        }
        let mut clauses: Vec<Clause> = accept.split(',').filter_map(Clause::read).collect();
        clauses.sort_by(|a, b| b.rank().total_cmp(&a.rank()));
        for clause in &clauses {
            for media in Media::ALL {
                if clause.matches_media(media)
                    && let Some(mut accepted) = clause.accepted(media, offer)
                {
                    accepted.pretty |= is_pretty;
                    return Ok(accepted);
                }
            }
        }
        let names: Vec<String> = if offer.stream {
            // Upstream first negotiates a watch like a list, and that error comes first.
            Negotiated::read(headers, query, EndpointRestrictions { stream: false, ..offer })?;
            [Media::Json, Media::Protobuf].map(|media| format!("{};stream=watch", media.name())).into()
        } else {
            let offered = Media::ALL.into_iter().filter(|media| *media != Media::Protobuf || offer.protobuf);
            offered.map(|media| media.name().to_owned()).collect()
        };
        let why = format!("only the following media types are accepted: {}", names.join(", "));
        Err(Status::new(406, "NotAcceptable", why))
    }

    /// Returns the `Content-Type` of the response.
    pub fn content_type(&self, is_stream: bool) -> String {
        match (is_stream, self.media) {
            (true, Media::Json) | (false, _) => self.media.name().to_owned(),
            (true, _) => format!("{};stream=watch", self.media.name()),
        }
    }
}

/// One media range of an `Accept` header.
struct Clause<'a> {
    kind: &'a str,
    subtype: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Clause<'a> {
    fn read(text: &'a str) -> Option<Clause<'a>> {
        let mut parts = text.split(';').map(str::trim);
        let (kind, subtype) = match parts.next()? {
            "*" => ("*", "*"),
            name => name.split_once('/')?,
        };
        let mut clause = Clause { kind, subtype, parameters: Vec::new(), quality: 1.0 };
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            match name.trim() {
                "q" => clause.quality = value.trim().parse().unwrap_or(1.0),
                name => clause.parameters.push((name, value.trim().trim_matches('"'))),
            }
        }
        Some(clause)
    }

    /// Ranks clauses by quality, then by specificity.
    fn rank(&self) -> f32 {
        let specificity = match (self.kind, self.subtype) {
            ("*", _) => 0.0,
            (_, "*") => 0.0001,
            _ => 0.0002,
        };
        self.quality + specificity
    }

    fn matches_media(&self, media: Media) -> bool {
        let (kind, subtype) = media.name().split_once('/').expect("a media type has two parts");
        matches!((self.kind, self.subtype), ("*", "*"))
            || self.kind == kind && (self.subtype == "*" || self.subtype == subtype)
    }

    fn accepted(&self, media: Media, offer: EndpointRestrictions) -> Option<Negotiated> {
        let mut accepted = Negotiated { media, ..Negotiated::json() };
        let mut kind = "";
        let mut group = "";
        let mut version = "";
        for (name, value) in &self.parameters {
            match *name {
                "as" => kind = value,
                "g" => group = value,
                "v" => version = value,
                "stream" if !value.is_empty() && (*value != "watch" || media == Media::Yaml) => return None,
                "sv" if !value.is_empty() => return None,
                "pretty" => accepted.pretty = *value == "1",
                _ => {}
            }
        }
        if !(kind.is_empty() && group.is_empty() && version.is_empty()) {
            accepted.form_version = match (group, version) {
                ("meta.k8s.io", "v1") => "v1",
                ("meta.k8s.io", "v1beta1") => "v1beta1",
                _ => return None,
            };
            accepted.form = match kind {
                "Table" if media != Media::Protobuf => Form::Table,
                "PartialObjectMetadata" | "PartialObjectMetadataList" => Form::Metadata,
                _ => return None,
            };
        }
        let is_offered = match (media, accepted.form) {
            (_, Form::Table) if !offer.tables => false,
            (_, Form::Metadata) if !offer.forms => false,
            (Media::Yaml, _) => !offer.stream,
            (Media::Protobuf, Form::Whole) => offer.protobuf,
            _ => true,
        };
        is_offered.then_some(accepted)
    }
}

fn wants_pretty(headers: &HeaderMap, query: &Query) -> bool {
    if let Some(pretty) = query.find("pretty").filter(|pretty| !pretty.is_empty()) {
        return go_strconv::parse_bool(pretty) == Some(true);
    }
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
    ["curl", "Wget", "Mozilla/5.0"].iter().any(|name| agent.starts_with(name))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(accept: &'static str, offer: EndpointRestrictions) -> Option<(Media, Form)> {
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
        let accepted = Negotiated::read(&headers, &Query::default(), offer).ok()?;
        Some((accepted.media, accepted.form))
    }

    #[test]
    fn unsupported_clauses_are_skipped() {
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let custom = EndpointRestrictions { protobuf: false, ..EndpointRestrictions::OBJECT };
        for (accept, offer, expected) in [
            (
                kubectl,
                EndpointRestrictions { tables: true, ..EndpointRestrictions::OBJECT },
                Some((Media::Json, Form::Table)),
            ),
            (kubectl, EndpointRestrictions::PLAIN, Some((Media::Json, Form::Whole))),
            ("application/vnd.kubernetes.protobuf,application/json", custom, Some((Media::Json, Form::Whole))),
            ("application/vnd.kubernetes.protobuf", custom, None),
            ("application/json;q=0.1, application/yaml", custom, Some((Media::Yaml, Form::Whole))),
            ("*/*", custom, Some((Media::Json, Form::Whole))),
            ("text/html, */*;q=0.8", custom, Some((Media::Json, Form::Whole))),
            ("application/json;as=Table;v=v2;g=meta.k8s.io", custom, None),
            ("application/yaml", EndpointRestrictions { stream: true, ..custom }, None),
        ] {
            assert_eq!(read(accept, offer), expected, "{accept}");
        }
    }
}
