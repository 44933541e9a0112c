//! Generates `schema/tables/types.txt`. The README beside that file describes the format.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};

use crate::{
    go::{Body, Declaration, Expr, Field},
    source::Source,
};

const HEADER: &str = "# package, its OpenAPI prefix / type, marks / field, protobuf number, form, marks. README.md beside \
                      this explains the marks.\n";

/// The JSON forms of the structs that have a marshaler of their own.
const FORMS: [(&str, &str); 11] = [
    ("apiextensions.k8s.io/v1.JSON", "rawjson"),
    ("apiextensions.k8s.io/v1.JSONSchemaPropsOrArray", "schema|list"),
    ("apiextensions.k8s.io/v1.JSONSchemaPropsOrBool", "bool|schema"),
    ("apiextensions.k8s.io/v1.JSONSchemaPropsOrStringArray", "schema|names"),
    ("intstr.IntOrString", "int|string"),
    ("meta/v1.Duration", "duration"),
    ("meta/v1.FieldsV1", "rawjson"),
    ("meta/v1.MicroTime", "rfc3339micro"),
    ("meta/v1.Time", "rfc3339"),
    ("resource.Quantity", "quantity"),
    ("runtime.RawExtension", "rawjson"),
];

/// Types that no kind refers to, but that the API sends.
const EXTRA_TYPES: [(&str, &str); 3] = [
    ("k8s.io/apimachinery/pkg/apis/meta/v1", "WatchEvent"),
    ("k8s.io/apimachinery/pkg/runtime", "Unknown"),
    ("k8s.io/apimachinery/pkg/version", "Info"),
];

/// Lists for which upstream's defaulting tells nil from empty, so that they count as pointers.
const NULLABLE_LISTS: [&str; 1] = ["[]v2.HPAScalingPolicy"];

pub fn generate(source: &Source) -> Result<String> {
    let mut table = HEADER.to_owned();
    let used = used_types(source);
    let paths: BTreeMap<&String, &String> = source.names.iter().map(|(path, name)| (name, path)).collect();
    for (package_name, path) in paths {
        let package = &source.packages[path];
        let writer = Writer { source, path };
        table += &format!("{package_name}\tio.k8s{}\n", path.trim_start_matches("k8s.io").replace('/', "."));
        for (name, declaration) in &package.types {
            if used.contains(&(path, name)) {
                table += &writer.type_(name, declaration).with_context(|| format!("{package_name}.{name}"))?;
            }
        }
    }
    Ok(table)
}

/// The kinds and all messages that they refer to, by import path and name.
fn used_types(source: &Source) -> BTreeSet<(&String, &String)> {
    let mut pending: Vec<(&String, &String)> = Vec::new();
    for (path, package) in &source.packages {
        let is_root = |(name, declaration): &(&String, &Declaration)| {
            let is_extra = EXTRA_TYPES.contains(&(path.as_str(), name.as_str()));
            is_extra || package.models.contains(name) && source.fields(declaration).is_some_and(is_kind)
        };
        pending.extend(package.types.iter().filter(is_root).map(|(name, _)| (path, name)));
    }
    let mut used = BTreeSet::new();
    while let Some((path, name)) = pending.pop() {
        let Some(declaration) = source.packages.get(path).and_then(|package| package.types.get(name)) else { continue };
        let referred: Vec<&Expr> = match (&declaration.body, source.fields(declaration)) {
            (Body::Alias(target), _) => vec![target],
            (Body::Defined(target), None) if !is_message_list(declaration) => vec![target],
            _ if !used.insert((path, name)) => continue,
            (_, fields) => {
                let fields = fields.unwrap_or_default().iter().filter(|field| field.json_name().is_some());
                fields.map(|field| &field.type_).collect()
            }
        };
        pending.extend(referred.into_iter().filter_map(Expr::innermost_name));
    }
    used
}

fn is_kind(fields: &[Field]) -> bool {
    fields.iter().any(|field| field.name == "TypeMeta" && field.type_.to_string() == "v1.TypeMeta")
}

/// A list of strings that is a message of its own in protobuf.
fn is_message_list(declaration: &Declaration) -> bool {
    matches!(declaration.body, Body::Defined(Expr::Slice(_))) && declaration.markers.has("protobuf.nullable")
}

struct Writer<'a> {
    source: &'a Source,
    /// The import path of the package that is written.
    path: &'a str,
}

impl Writer<'_> {
    fn type_(&self, name: &str, declaration: &Declaration) -> Result<String> {
        if is_message_list(declaration) {
            return Ok(format!(" {name}\tform=list\tinner\n"));
        }
        if let Some(form) = self.custom_form(&Expr::Named(self.path.to_owned(), name.to_owned())) {
            return Ok(format!(" {name}\tform={form}\n"));
        }
        let fields = self.source.fields(declaration).context("the type is not a struct")?;
        let mut columns = vec![format!(" {name}")];
        if is_kind(fields) {
            columns.push("kind".to_owned());
        }
        if declaration.markers.get("structType") == Some("atomic") {
            columns.push("atomic".to_owned());
        }
        columns.extend(union(declaration, fields));
        let mut lines = columns.join("\t") + "\n";
        for field in fields {
            let Some(json_name) = field.json_name() else { continue };
            lines += &self.field(json_name, field).with_context(|| field.name.clone())?;
        }
        Ok(lines)
    }

    fn field(&self, json_name: &str, field: &Field) -> Result<String> {
        let number = field.tag("protobuf").and_then(|tag| tag.split(',').nth(1)).unwrap_or("0");
        let (is_pointer, type_) = match &field.type_ {
            Expr::Pointer(target) => (true, &**target),
            other => (false, other),
        };
        let form = self.form(type_)?;
        if json_name.is_empty() {
            return Ok(format!("  .\t{number}\t{form}\n"));
        }
        let markers = &field.markers;
        let is_struct = self.is_struct(type_);
        let omits_empty = field.has_json_option("omitempty");
        let mut marks: Vec<String> = Vec::new();
        let mut flag = |name: &str, holds: bool| marks.extend(holds.then(|| name.to_owned()));
        flag("ptr", is_pointer || NULLABLE_LISTS.contains(&type_.to_string().as_str()));
        // Go's `omitempty` has no effect on a struct.
        flag("shown", !field.has_json_option("omitzero") && (!omits_empty || is_struct && !is_pointer));
        flag("required", markers.has("required") || !omits_empty && !markers.has("optional"));

        let zero = match form.as_str() {
            _ if is_pointer => None,
            _ if is_struct => self.custom_form(type_).is_none().then_some("{}"),
            _ if omits_empty => None,
            "string" => Some("\"\""),
            "bool" => Some("false"),
            "int32" | "int64" | "double" => Some("0"),
            _ => None,
        };
        let default = markers.get("default").map(|value| self.default(value)).transpose()?;
        let keys = markers.all("listMapKey").collect::<Vec<&str>>().join(",");
        let list =
            markers.get("listType").map(|kind| if kind == "map" { format!("map:{keys}") } else { kind.to_owned() });
        let values = [
            ("default", default.or(zero.map(str::to_owned))),
            ("enum", self.enum_values(type_)?),
            ("patch", field.tag("patchStrategy").map(str::to_owned)),
            ("key", field.tag("patchMergeKey").map(str::to_owned)),
            ("list", list),
            ("map", markers.get("mapType").or(markers.get("structType")).map(str::to_owned)),
            ("go", self.has_own_go_name(type_).then(|| type_.to_string())),
        ];
        marks.extend(values.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?))));
        Ok(format!(
            "  {json_name}\t{number}\t{form}{}\n",
            marks.iter().map(|mark| format!("\t{mark}")).collect::<String>()
        ))
    }

    fn form(&self, type_: &Expr) -> Result<String> {
        Ok(match type_ {
            Expr::Basic(name) => match name.as_str() {
                "string" | "bool" | "int32" | "int64" => name.clone(),
                "float64" => "double".to_owned(),
                "interface{}" | "any" => "any".to_owned(),
                other => bail!("no form for Go's {other}"),
            },
            Expr::Pointer(target) => self.form(target)?,
            Expr::Slice(item) if item.to_string() == "byte" => "bytes".to_owned(),
            Expr::Slice(item) => format!("[]{}", self.form(item)?),
            Expr::Map(_, value) => format!("map<{}>", self.form(value)?),
            Expr::Named(path, name) => {
                let declaration =
                    self.source.declaration(type_).with_context(|| format!("{path}.{name} is unknown"))?;
                match &declaration.body {
                    Body::Alias(target) => self.form(target)?,
                    Body::Defined(target) if !is_message_list(declaration) && !self.is_struct(target) => {
                        self.form(target)?
                    }
                    _ if path == self.path => format!(".{name}"),
                    _ => format!("{}.{name}", self.source.names[path]),
                }
            }
        })
    }

    fn is_struct(&self, type_: &Expr) -> bool {
        self.source.declaration(type_).and_then(|declaration| self.source.fields(declaration)).is_some()
    }

    fn custom_form(&self, type_: &Expr) -> Option<&'static str> {
        let Expr::Named(path, name) = type_ else { return None };
        let name = format!("{}.{name}", self.source.names.get(path)?);
        FORMS.iter().find(|(own, _)| *own == name).map(|(_, form)| *form)
    }

    /// Whether the Go type, which decoding errors quote, cannot be derived from the form.
    fn has_own_go_name(&self, type_: &Expr) -> bool {
        match type_ {
            Expr::Basic(name) => name == "interface{}",
            Expr::Pointer(inner) | Expr::Slice(inner) => self.has_own_go_name(inner),
            Expr::Map(key, value) => {
                self.has_own_go_name(key) || self.has_own_go_name(value) || self.custom_form(value) == Some("rfc3339")
            }
            Expr::Named(..) => {
                let declaration = self.source.declaration(type_);
                declaration.is_some_and(|own| {
                    matches!(own.body, Body::Alias(_)) || !self.is_struct(type_) && !is_message_list(own)
                })
            }
        }
    }

    /// The constants of a string type that is marked `+enum`, also inside a list or map.
    fn enum_values(&self, type_: &Expr) -> Result<Option<String>> {
        let type_ = self.source.unalias(type_);
        let (path, name) = match type_ {
            Expr::Slice(inner) | Expr::Map(_, inner) => return self.enum_values(inner),
            Expr::Named(path, name) if self.source.declaration(type_).is_some_and(|own| own.markers.has("enum")) => {
                (path, name)
            }
            _ => return Ok(None),
        };
        let constants = self.source.packages[path].constants.values();
        let constants = constants.filter(|constant| constant.type_.as_ref() == Some(name));
        let values: BTreeSet<&str> = constants.map(|constant| self.source.value_of(constant)).collect::<Result<_>>()?;
        Ok(Some(
            values.iter().map(|value| if value.is_empty() { "\"\"" } else { value }).collect::<Vec<&str>>().join(","),
        ))
    }

    /// Resolves `ref(Constant)`.
    fn default(&self, value: &str) -> Result<String> {
        let Some(name) = value.strip_prefix("ref(").and_then(|rest| rest.strip_suffix(')')) else {
            return Ok(value.to_owned());
        };
        let (path, name) = name.rsplit_once('.').unwrap_or((self.path, name));
        let constant = self.source.packages.get(path).and_then(|package| package.constants.get(name));
        Ok(format!("{:?}", self.source.value_of(constant.with_context(|| format!("the constant {name} is unknown"))?)?))
    }
}

/// The mark of a `+union`: its discriminator and its members.
fn union(declaration: &Declaration, fields: &[Field]) -> Option<String> {
    declaration.markers.get("union")?;
    let (discriminator, members): (Vec<&Field>, Vec<&Field>) =
        fields.iter().partition(|field| field.markers.has("unionDiscriminator"));
    let members: BTreeSet<&str> = members.iter().filter_map(|field| field.json_name()).collect();
    let discriminator = discriminator.first().and_then(|field| field.json_name()).unwrap_or_default();
    Some(format!("union={discriminator}:{}", Vec::from_iter(members).join(",")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::go::Package;

    const META: &str = "type TypeMeta struct {\n\tKind string `json:\"kind,omitempty\"`\n}\n";
    const TOYS: &str = r#"
import (
	metav1 "k8s.io/meta/v1"
)

// +enum
type Color string

const (
	Red  Color = "Red" // Warm.
	Blue       = Color(sky)
	sky        = "Blue"
)

type Unused struct{}

// +structType=atomic

// Part is a part.
type Part struct {
	Name string `json:"name" protobuf:"bytes,1,opt,name=name"`
}

type Toy struct {
	metav1.TypeMeta `json:",inline"`
	// +default=ref(Red)
	Color *Color `json:"color,omitempty" protobuf:"bytes,2,opt,name=color"`
	// +optional
	// +listType=map
	// +listMapKey=name
	Parts  []Part `json:"parts" patchStrategy:"merge" patchMergeKey:"name" protobuf:"bytes,3,rep,name=parts"`
	Main   Part   `json:"main,omitempty" protobuf:"bytes,4,opt,name=main"`
	hidden string
}

func (in Toy) OpenAPIModelName() string {
"#;

    #[test]
    fn tags_and_markers_become_marks() {
        let root = tempfile::tempdir().unwrap();
        let mut source = Source::default();
        for (path, name, code) in [("k8s.io/meta/v1", "meta/v1", META), ("k8s.io/toys/v1", "toys/v1", TOYS)] {
            fs::create_dir_all(root.path().join(path)).unwrap();
            fs::write(root.path().join(path).join("types.go"), code).unwrap();
            source.packages.insert(path.to_owned(), Package::read(root.path(), path).unwrap());
            source.names.insert(path.to_owned(), name.to_owned());
        }
        let table = generate(&source).unwrap().replace('\t', "|");
        let expected = [
            "meta/v1|io.k8s.meta.v1",
            " TypeMeta",
            "  kind|0|string",
            "toys/v1|io.k8s.toys.v1",
            " Part|atomic",
            "  name|1|string|shown|required|default=\"\"",
            " Toy|kind",
            "  .|0|meta/v1.TypeMeta",
            "  color|2|string|ptr|default=\"Red\"|enum=Blue,Red|go=v1.Color",
            "  parts|3|[].Part|shown|patch=merge|key=name|list=map:name",
            "  main|4|.Part|shown|default={}",
        ];
        assert_eq!(table.lines().skip(1).collect::<Vec<&str>>(), expected);
    }
}
