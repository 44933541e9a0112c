//! Reads the object that was asked about, and words the verdict.

use api_client::Client;
use api_types::core::Node;
use schema::ObjectExt as _;

use crate::{
    Error, ObjectRef, Report, RootCause, Target, claim,
    explanation::{Diagnosis, through},
    kinds, object, pod,
    question::is_name,
    reader::Reader,
    survey::{self, Scope},
    traffic::{probe, request},
};

/// These say why an object does nothing, but somebody has chosen that, so they are hints.
const IDLE: [&str; 4] = ["NoNodes", "NodeCordoned", "Suspended", claim::WAITING_FOR_POD];

/// `connects` says whether connections to a Node are tried.
pub async fn explain(client: &Client, target: &Target, connects: bool, url: Option<&str>) -> Result<Report, Error> {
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
    let failed_request = match url {
        Some(url) => request::finding(&mut reader, &object, url).await?.map(|finding| finding.at(this.clone())),
        None => None,
    };
    if is_core("Namespace") && !object.is_deleted() && url.is_none() {
        return namespace_contents(reader, this).await;
    }
    let Diagnosis { state, mut findings } = object::diagnose(&mut reader, &resource, &this, &object).await?;
    reader.hint(&this, findings.extract_if(.., |finding| IDLE.contains(&finding.reason)));
    let mut findings = through(&this, findings);
    if connects && is_core("Node") {
        // The other nodes are the far ends of its links. It comes first, since the number of nodes is limited.
        let mut nodes = reader.list::<Node>("").await.unwrap_or_default();
        nodes.sort_by_key(|node| node.metadata.name != this.name.as_str());
        let found = probe::nodes(&mut reader, &nodes).await;
        findings.extend(found.into_iter().filter(|finding| finding.chain.contains(&this)));
    }
    findings.extend(failed_request);
    if url.is_none() && matches!(&*resource.kind, "Ingress" | "HTTPRoute") {
        reader.not_tried("a request (add --url URL)");
    }
    let is_starting = findings.iter().all(|finding| matches!(finding.reason, pod::STARTING | "RollingOut"));
    let summary = match (findings.is_empty(), reader.not_checked.is_empty()) {
        (true, true) => format!("{this}: no problem found ({state})."),
        (true, false) => format!("{this}: no problem found in what could be read ({state})."),
        (false, _) if is_starting => format!("{this} is still starting: {state}."),
        (false, _) => format!("{this} is not healthy: {state}."),
    };
    Ok(Report::new(this, summary, findings, &reader))
}

/// A namespace has the problems of its objects.
async fn namespace_contents(mut reader: Reader<'_>, this: ObjectRef) -> Result<Report, Error> {
    let survey = survey::survey(reader.client, &Scope::namespace(&this.name)).await?;
    let findings = through(&this, survey.causes.iter().map(RootCause::finding).collect());
    reader.hint(&this, survey.hints.iter().map(RootCause::finding));
    (reader.evidence, reader.untried, reader.not_checked) = (survey.checked, survey.not_tried, survey.not_checked);
    Ok(Report::new(this, survey.summary, findings, &reader))
}
