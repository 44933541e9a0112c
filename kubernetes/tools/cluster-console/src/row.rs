//! What the console keeps of an object: one row of a table.

use api_client::{Resource, resource::PODS};
use schema::{
    LabelSelector, Object, ObjectExt as _,
    table::{Include, Table},
};
use serde::Serialize;

use crate::{
    health::{self, Health},
    kinds,
    labels::{self, Labels},
    reservation::Reservation,
    usage::Usage,
};

/// Columns that the row has as fields, and those relative to the clock, which would go stale.
const OMITTED_COLUMNS: [&str; 8] =
    ["Name", "Status", "Age", "Created At", "Duration", "Last Schedule", "Last Seen", "First Seen"];
/// The columns of `kubectl get -o wide` that are kept.
const WIDE_COLUMNS: [&str; 6] = ["Node", "IP", "Images", "Internal-IP", "Count", "Source"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reference {
    /// `Kind` or `Kind.group`.
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Reference {
    /// Reads an owner reference or an object reference.
    pub fn parse(reference: &Object, namespace: &str) -> Self {
        let group = reference.text("/apiVersion").split_once('/').map_or("", |(group, _)| group);
        let kind = kinds::qualified(reference.text("/kind"), group);
        Self { kind, namespace: namespace.to_owned(), name: reference.text("/name").to_owned() }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub id: Reference,
    /// Unix seconds of the creation, or of an event's last occurrence.
    pub time: i64,
    pub health: Health,
    pub status: String,
    /// The cause behind `status`, if that is the reason of a survey's finding.
    pub cause: Option<String>,
    /// The other columns of `kubectl get`, by heading.
    pub cells: Vec<(&'static str, String)>,
    /// The object of an event.
    pub about: Option<Reference>,
    /// That object's uid, if the event has one.
    #[serde(skip)]
    pub about_uid: String,
    /// What a node offers to pods.
    pub allocatable: Option<Usage>,
    /// What a pod holds of its node.
    #[serde(skip)]
    pub reservation: Option<Reservation>,
    #[serde(skip)]
    pub labels: Labels,
    /// The pods of a workload or a Service.
    #[serde(skip)]
    pub selector: Option<LabelSelector>,
}

impl Row {
    pub fn new(resource: &Resource, object: &Object) -> Self {
        let mut cells = cells(resource, object);
        let printed = cells.iter().find(|(heading, _)| *heading == "Status").map_or("", |(_, text)| text);
        let (health, status) = health::judge(resource, object, printed);
        cells.retain(|(heading, _)| !OMITTED_COLUMNS.contains(heading));
        let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
        let time = times.into_iter().find_map(|pointer| schema::time::parse(object.text(pointer)));
        let is_event = resource.kind == "Event" && matches!(&*resource.group, "" | "events.k8s.io");
        let about = object.get("involvedObject").or(object.get("regarding")).filter(|_| is_event);
        let allocatable = object.pointer("/status/allocatable").filter(|_| kinds::name(resource) == "Node");
        Self {
            id: Reference {
                kind: kinds::name(resource),
                namespace: object.namespace().to_owned(),
                name: object.name().to_owned(),
            },
            time: time.map_or(0, |time| time.unix_timestamp()),
            health,
            status,
            cause: None,
            cells,
            about: about.map(|about| Reference::parse(about, about.text("/namespace"))),
            about_uid: about.map_or("", |about| about.text("/uid")).to_owned(),
            allocatable: allocatable.map(Usage::of),
            reservation: if *resource == PODS { Reservation::of(object) } else { None },
            labels: labels::of(object),
            selector: selector(resource, object),
        }
    }

    /// The row of an object of which only the metadata was read.
    pub fn without_status(resource: &Resource, namespace: &str, name: &str, labels: Labels) -> Self {
        Self {
            id: Reference { kind: kinds::name(resource), namespace: namespace.to_owned(), name: name.to_owned() },
            time: 0,
            health: Health::Plain,
            status: String::new(),
            cause: None,
            cells: Vec::new(),
            about: None,
            about_uid: String::new(),
            allocatable: None,
            reservation: None,
            labels,
            selector: None,
        }
    }

    pub fn cell(&self, heading: &str) -> &str {
        self.cells.iter().find(|(other, _)| *other == heading).map_or("", |(_, text)| text)
    }
}

fn cells(resource: &Resource, object: &Object) -> Vec<(&'static str, String)> {
    let Some(info) = schema::resource(&resource.group, &resource.version, &resource.plural) else { return Vec::new() };
    let table = Table::of(&info.schema);
    let row = table.row(object, schema::time::now(), Include::None);
    let columns = table.columns.iter().zip(row.items("/cells"));
    let kept = columns.filter(|(column, _)| column.priority == 0 || WIDE_COLUMNS.contains(&&*column.name));
    kept.map(|(column, cell)| {
        let mut text = cell.as_str().map_or_else(|| cell.to_string(), str::to_owned);
        if column.name == "Restarts" {
            // Drops "(5m ago)".
            text.truncate(text.find(' ').unwrap_or(text.len()));
        }
        (&*column.name, if text == "<none>" { String::new() } else { text })
    })
    .collect()
}

fn selector(resource: &Resource, object: &Object) -> Option<LabelSelector> {
    let selector = match (&*resource.group, &*resource.kind) {
        ("apps", _) | ("batch", "Job") => LabelSelector::from_object(object.pointer("/spec/selector")?).ok()?,
        ("", "Service" | "ReplicationController") => LabelSelector::from_labels(object.map("/spec/selector")?),
        _ => return None,
    };
    (!selector.is_everything() && !selector.is_nothing()).then_some(selector)
}
