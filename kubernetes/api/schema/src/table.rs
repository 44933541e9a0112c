//! Converts objects to the `Table` rows that `kubectl get` prints.
//!
//! The columns of built-in kinds are in `tables/columns.txt`. Those of a custom resource are JSONPaths in its CRD.

mod cell;
mod cluster;
mod jsonpath;
mod network;
mod pod;
mod workload;

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use crate::convert::convert;
use crate::object::{Object, ObjectExt};
use crate::time::{self, Time};
use crate::types::{Text, Type};
use cell::Cell;

pub(crate) use jsonpath::JsonPath;
pub use jsonpath::JsonPathError;

/// The columns of a kind and the rules that compute their cells.
#[derive(Debug)]
pub struct Table {
    pub columns: Vec<Column>,
    cells: Cells,
    /// The API version that objects are converted to first, or empty if any version works.
    api_version: String,
}

#[derive(Debug)]
pub struct Column {
    pub name: Text,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub kind: Text,
    /// `name` for the column that names the object.
    pub format: Text,
    /// Columns with a priority above 0 are printed only with `-o wide`.
    pub priority: i64,
    pub description: Text,
}

/// How much of the object each row includes: the request's `includeObject` parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    None,
    #[default]
    Metadata,
    Object,
}

#[derive(Debug)]
enum Cells {
    Builtin(Vec<Cell>),
    /// A path for each column after the name.
    Custom(Vec<JsonPath>),
}

static TABLES: LazyLock<HashMap<&'static str, Table>> = LazyLock::new(read);

/// The default table, for kinds without columns of their own.
static PLAIN: LazyLock<Table> = LazyLock::new(|| {
    let cells = ["metadata.name", "metadata.creationTimestamp"].map(Cell::parse);
    Table {
        columns: vec![column("Name", "string", "name", 0), column("Created At", "date", "", 0)],
        cells: Cells::Builtin(cells.into()),
        api_version: String::new(),
    }
});

fn column(name: &'static str, kind: &'static str, format: &'static str, priority: i64) -> Column {
    let text = Text::Borrowed;
    Column { name: text(name), kind: text(kind), format: text(format), priority, description: text("") }
}

fn read() -> HashMap<&'static str, Table> {
    let mut tables: Vec<(&'static str, Vec<Column>, Vec<Cell>)> = Vec::new();
    for line in include_str!("../tables/columns.txt").lines() {
        let Some(line) = line.strip_prefix(' ') else {
            tables.push((line, Vec::new(), Vec::new()));
            continue;
        };
        let parts: Vec<&'static str> = line.splitn(5, '\t').collect();
        let (_, columns, cells) = tables.last_mut().expect("a column stands below its kind");
        // For one kind, upstream sends a cell that has no column definition.
        if !parts[0].is_empty() {
            columns.push(column(parts[0], parts[1], parts[2], parts[3].parse().expect("a priority is a number")));
        }
        cells.push(Cell::parse(parts[4]));
    }
    let tables = tables.into_iter().map(|(kind, columns, cells)| {
        let package = kind.rsplit_once('.').map_or("", |(package, _)| package);
        let api_version = package.strip_prefix("core/").unwrap_or(package).to_owned();
        (kind, Table { columns, cells: Cells::Builtin(cells), api_version })
    });
    tables.collect()
}

impl Table {
    /// The table of a built-in type, in any of its versions.
    pub fn of(of: &Type) -> &'static Table {
        if of.name == "events.k8s.io/v1.Event" {
            return &TABLES["core/v1.Event"];
        }
        if let Some(table) = TABLES.get(of.name.as_ref()) {
            return table;
        }
        let group = of.name.split('/').next().unwrap_or("");
        let other = TABLES.iter().find(|(name, _)| {
            name.split('/').next() == Some(group) && name.rsplit('.').next() == Some(of.short_name())
        });
        other.map_or(&PLAIN, |(_, table)| table)
    }

    /// Returns the default table, which needs only an object's metadata.
    pub fn plain() -> &'static Table {
        &PLAIN
    }

    /// The table of a custom resource: the `additionalPrinterColumns` of its version.
    pub fn custom(definitions: &[Value]) -> Result<Table, JsonPathError> {
        let age = [json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"})];
        let definitions = if definitions.is_empty() { &age[..] } else { definitions };
        let mut columns = vec![column("Name", "string", "name", 0)];
        let mut paths = Vec::with_capacity(definitions.len());
        for definition in definitions {
            let path = definition.text("/jsonPath");
            paths.push(JsonPath::parse(path)?);
            let owned = |pointer: &str| Text::Owned(definition.text(pointer).to_owned());
            let description = match definition.text("/description") {
                "" => Text::Owned(format!("Custom resource definition column (in JSONPath format): {path}")),
                _ => owned("/description"),
            };
            columns.push(Column {
                name: owned("/name"),
                kind: owned("/type"),
                format: owned("/format"),
                priority: definition.int("/priority").unwrap_or(0),
                description,
            });
        }
        Ok(Table { columns, cells: Cells::Custom(paths), api_version: String::new() })
    }

    /// Returns the `columnDefinitions` of a `Table`.
    pub fn definitions(&self) -> Value {
        let columns = self.columns.iter().map(|column| {
            json!({"name": column.name, "type": column.kind, "format": column.format,
                "description": column.description, "priority": column.priority})
        });
        columns.collect()
    }

    /// Pointers to all fields that the cells and conditions of a row depend on, for an object of this API version. A
    /// step after a list applies to each of its items. `None` if a row may depend on any field.
    pub fn pointers(&self, api_version: &str) -> Option<Vec<String>> {
        let mut pointers = Vec::from(["/kind", "/apiVersion", "/metadata/name"].map(str::to_owned));
        match &self.cells {
            Cells::Builtin(_) if !self.api_version.is_empty() && self.api_version != api_version => return None,
            Cells::Builtin(cells) => {
                for cell in cells {
                    pointers.extend(cell.paths()?.iter().map(|path| format!("/{}", path.replace('.', "/"))));
                }
            }
            Cells::Custom(paths) => {
                // A custom kind may be named `Pod`, and then has row conditions.
                pointers.push("/status/phase".to_owned());
                for path in paths {
                    pointers.push(path.scope()?);
                }
            }
        }
        Some(pointers)
    }

    /// Returns one entry of a `Table`'s `rows`. Ages are relative to `now`.
    pub fn row(&self, object: &Object, now: Time, include: Include) -> Value {
        let mut row = Map::new();
        row.insert("cells".to_owned(), self.cells(object, now).into());
        if object.text("/kind") == "Pod"
            && let Some(conditions) = pod::row_conditions(object)
        {
            row.insert("conditions".to_owned(), conditions);
        }
        let included = match include {
            Include::None => Value::Null,
            Include::Object => object.clone(),
            Include::Metadata => json!({
                "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": own_metadata(object),
            }),
        };
        row.insert("object".to_owned(), included);
        Value::Object(row)
    }

    fn cells(&self, object: &Object, now: Time) -> Vec<Value> {
        match &self.cells {
            Cells::Builtin(cells) => {
                let given = object.text("/apiVersion");
                if self.api_version.is_empty() || given.is_empty() || given == self.api_version {
                    return cells.iter().map(|cell| cell.value(object, now)).collect();
                }
                let mut converted = object.clone();
                convert(&mut converted, &self.api_version);
                cells.iter().map(|cell| cell.value(&converted, now)).collect()
            }
            Cells::Custom(paths) => {
                let name = Value::from(object.name());
                let others = paths.iter().zip(&self.columns[1..]).map(|(path, column)| {
                    path.find(object).first().map_or(Value::Null, |value| custom_cell(value, &column.kind, now))
                });
                std::iter::once(name).chain(others).collect()
            }
        }
    }
}

/// Returns the metadata without the annotation that stands in for a DaemonSet's former `templateGeneration` field.
fn own_metadata(object: &Object) -> Value {
    let mut metadata = object["metadata"].clone();
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove("deprecated.daemonset.template.generation");
        if annotations.is_empty() {
            metadata.as_object_mut().map(|metadata| metadata.remove("annotations"));
        }
    }
    metadata
}

/// Converts a value to the type of its column. A value of another type becomes `null`.
fn custom_cell(value: &Value, kind: &str, now: Time) -> Value {
    match (kind, value) {
        ("string", Value::Null) => Value::from("<nil>"),
        ("string", Value::String(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("string", value) => Value::from(jsonpath::text(value)),
        #[expect(clippy::cast_possible_truncation, reason = "Kubernetes cuts it off")]
        ("integer", Value::Number(number)) => {
            number.as_i64().or_else(|| number.as_f64().map(|number| number as i64)).into()
        }
        ("number", Value::Number(_)) => value.clone(),
        ("date", Value::String(text)) => match time::parse(text) {
            Some(then) => Value::from(time::human_duration((now - then).whole_seconds())),
            None => Value::from("<invalid>"),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::resources;
    use crate::types::builtin;

    fn now() -> Time {
        time::parse("2026-01-02T00:10:00Z").unwrap()
    }

    fn cells(of: &str, object: &Value) -> Value {
        Table::of(&builtin(of).unwrap()).row(object, now(), Include::None)["cells"].clone()
    }

    #[test]
    fn every_kind_has_a_row_even_when_it_is_empty() {
        for resource in resources() {
            let table = Table::of(&resource.schema);
            let row = table.row(&json!({"metadata": {"name": "a"}}), now(), Include::Metadata);
            let cells = row.items("/cells");
            assert!(
                cells.len() >= table.columns.len() && cells.contains(&json!("a")),
                "{}: {row}",
                resource.schema.name
            );
        }
    }

    #[test]
    fn a_deployment_row_shows_rollout_progress() {
        let deployment = json!({
            "kind": "Deployment", "apiVersion": "apps/v1",
            "metadata": {"name": "web", "creationTimestamp": "2026-01-02T00:00:00Z"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}},
                "template": {"spec": {"containers": [{"name": "x", "image": "i"}, {"name": "y", "image": "j"}]}}},
            "status": {"readyReplicas": 1, "updatedReplicas": 2},
        });
        assert_eq!(cells("apps/v1.Deployment", &deployment), json!(["web", "1/3", 2, 0, "10m", "x,y", "i,j", "a=b"]));
    }

    #[test]
    fn a_crd_row_shows_its_served_versions() {
        let definition = json!({
            "metadata": {"name": "boats.example.com", "creationTimestamp": "2026-01-02T00:00:00Z"},
            "spec": {
                "group": "example.com", "scope": "Cluster", "names": {"kind": "Boat", "shortNames": ["b", "bt"]},
                "versions": [
                    {"name": "v2", "served": true}, {"name": "v1", "served": true, "storage": true}, {"name": "v0"},
                ],
            },
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let expected = json!([
            "boats.example.com",
            "Cluster",
            "v1(storage),v2",
            "2026-01-02T00:00:00Z",
            "example.com",
            "Boat",
            "b,bt",
            true,
        ]);
        assert_eq!(cells("apiextensions.k8s.io/v1.CustomResourceDefinition", &definition), expected);
    }

    #[test]
    fn services_and_their_addresses() {
        let mut service = json!({"metadata": {"name": "s", "creationTimestamp": "2026-01-02T00:09:00Z"}, "spec": {
            "type": "LoadBalancer", "clusterIPs": ["10.0.0.1"], "selector": {"b": "2", "a": "1"},
            "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}});
        let shown = |external: &str| {
            json!(["s", "LoadBalancer", "10.0.0.1", external, "80:30080/TCP,53/UDP", "60s", "a=1,b=2"])
        };
        assert_eq!(cells("core/v1.Service", &service), shown("<pending>"));
        service["status"] =
            json!({"loadBalancer": {"ingress": [{"ip": "2.2.2.2"}, {"hostname": "h"}, {"ip": "1.1.1.1"}]}});
        assert_eq!(cells("core/v1.Service", &service), shown("1.1.1.1,2.2.2.2,h"));
    }

    #[test]
    fn old_versions_show_the_same_columns() {
        let hpa = json!({"kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v1", "metadata": {"name": "h"},
            "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "d"}, "minReplicas": 1, "maxReplicas": 4,
                "targetCPUUtilizationPercentage": 50}, "status": {"currentReplicas": 2, "currentCPUUtilizationPercentage": 10}});
        assert_eq!(
            cells("autoscaling/v1.HorizontalPodAutoscaler", &hpa),
            json!(["h", "Deployment/d", "cpu: 10%/50%", "1", 4, 2, "<unknown>"])
        );
    }

    #[test]
    fn a_custom_resource_row_follows_its_printer_columns() {
        let columns = [
            json!({"name": "Ready", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].status"}),
            json!({"name": "Size", "type": "integer", "jsonPath": ".spec.size"}),
            json!({"name": "Parts", "type": "string", "jsonPath": ".spec.parts", "priority": 1}),
            json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}),
            json!({"name": "None", "type": "string", "jsonPath": ".spec.none.at.all"}),
        ];
        let object = json!({"metadata": {"name": "c", "creationTimestamp": "2026-01-02T00:00:00Z"},
            "spec": {"size": 3, "parts": ["a", 1]},
            "status": {"conditions": [{"type": "Other", "status": "False"}, {"type": "Ready", "status": "True"}]}});
        let table = Table::custom(&columns).unwrap();
        assert_eq!(
            table.row(&object, now(), Include::None)["cells"],
            json!(["c", "True", 3, "[\"a\",1]", "10m", null])
        );
        assert_eq!(Table::custom(&[]).unwrap().row(&object, now(), Include::None)["cells"], json!(["c", "10m"]));
        assert!(Table::custom(&[json!({"jsonPath": "[?("})]).is_err());
    }
}
