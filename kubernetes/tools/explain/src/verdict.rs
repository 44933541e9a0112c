//! Reads the object that was asked about, and words the verdict.

use api_client::Client;
use api_types::{core::Node, meta::PartialObjectMetadata};
use schema::{Object, ObjectExt as _};

use crate::{
    Error, Explanation, Finding, ObjectRef, RootCause, Target,
    explanation::{Diagnosis, through},
    kinds, object, overview,
    question::is_name,
    reader::Reader,
    severity::IDLE,
    survey::{self, Scope},
    text,
    traffic::{probe, request},
    workloads::progress,
};

/// `connects` says whether connections to a Node, or to the pods behind a URL that fails, are tried.
pub async fn explain(
    client: &Client,
    target: &Target,
    connects: bool,
    url: Option<&str>,
) -> Result<Explanation, Error> {
    let resource = kinds::resolve(client, &target.kind).await?;
    let namespace = if resource.namespaced { target.namespace.as_str() } else { "" };
    if !is_name(&target.name) || resource.namespaced && !is_name(namespace) {
        return Err(Error::Invalid(format!("{namespace:?} and {:?} are not a namespace and a name", target.name)));
    }
    let this = ObjectRef::new(&resource.kind, namespace, &target.name);
    let object = client.get(&resource, namespace, &target.name).await;
    let object = object.map_err(|error| Error::reading(this.clone(), error))?;

    let is_core = |kind: &str| resource.group.is_empty() && resource.kind == kind;
    let mut reader = Reader::new(client);
    let mut failed_request = match url {
        Some(url) => request::finding(&mut reader, &object, url, connects).await?,
        None => None,
    };
    reader.hint(&this, failed_request.take_if(|finding| finding.is_warning()));
    if is_core("Namespace") && !object.is_deleted() && url.is_none() {
        return namespace_contents(reader, this, &object).await;
    }
    let Diagnosis { state, mut findings } = object::diagnose(&mut reader, &resource, &this, &object).await?;
    reader.hint(&this, findings.extract_if(.., |finding| IDLE.contains(&finding.reason)));
    let is_progressing =
        progress::rolls_out(&resource) && !reader.has_slow_start && progress::is_progressing(&object, &findings);
    if is_progressing {
        reader.hint(&this, findings.drain(..));
    }
    let mut findings = through(&this, findings);
    if connects && is_core("Node") {
        // The other nodes are the far ends of its links. It comes first, since the number of nodes is limited.
        let mut nodes = reader.list::<Node>("").await.unwrap_or_default();
        nodes.sort_by_key(|node| node.metadata.name != this.name.as_str());
        let found = probe::nodes(&mut reader, &nodes).await;
        findings.extend(found.into_iter().filter(|finding| finding.chain.contains(&this)));
    }
    if let Some(failed) = failed_request.as_mut().filter(|it| it.reason != overview::NOT_READY)
        && findings.iter().any(|finding| finding.reason == overview::NOT_READY)
    {
        failed.next_step = "Remove the cause above.".into();
    }
    findings.extend(failed_request.map(|finding| finding.at(this.clone())));
    if url.is_none() && matches!(&*resource.kind, "Ingress" | "HTTPRoute") {
        reader.not_tried("a request (add --url URL)");
    }
    let summary = match (findings.is_empty(), reader.not_checked.is_empty()) {
        (true, _) if is_progressing => format!("{this} is being rolled out: {state}."),
        (true, _) if reader.hints.iter().any(Finding::is_warning) => format!("{} ({state}).", warned(&this, &reader)),
        (true, true) => format!("{this}: no problem found ({state})."),
        (true, false) => format!("{this}: no problem found in what could be read ({state})."),
        (false, _) if progress::is_starting(&findings) => format!("{this} is still starting: {state}."),
        (false, _) => format!("{this} is not healthy: {state}."),
    };
    Ok(Explanation::new(this, summary, findings, &reader))
}

fn warned(this: &ObjectRef, reader: &Reader<'_>) -> String {
    let warnings = reader.hints.iter().filter(|hint| hint.is_warning()).count();
    format!("{this} has {}", text::count(warnings, "current warning"))
}

/// A namespace has the problems of its objects, and its own warnings.
async fn namespace_contents(mut reader: Reader<'_>, this: ObjectRef, namespace: &Object) -> Result<Explanation, Error> {
    let survey = survey::survey(reader.client, &Scope::namespace(&this.name)).await?;
    let metadata = object::decode::<PartialObjectMetadata>(namespace)?.metadata;
    let mut findings = Vec::new();
    object::add_warnings(&mut reader, &this, &metadata, namespace, &mut findings).await;
    let has_own = !findings.is_empty() || !reader.hints.is_empty();
    findings.extend(survey.causes.iter().map(RootCause::finding));
    reader.hint(&this, survey.hints.iter().map(RootCause::finding));
    let summary = match findings.len() {
        _ if !has_own => survey.summary,
        0 => format!("{}.", warned(&this, &reader)),
        number => format!("{this} has {}.", text::count(number, "problem")),
    };
    (reader.evidence, reader.untried, reader.not_checked) = (survey.checked, survey.not_tried, survey.not_checked);
    Ok(Explanation::new(this.clone(), summary, through(&this, findings), &reader))
}
