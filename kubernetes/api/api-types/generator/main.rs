//! The build script: generates a struct for each selected type in the tables of `schema`, and an enum for each string
//! with known values.

mod selection;
mod tables;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::Path,
};

use selection::{CIDRS, ENUMS, IPS, PACKAGES, STRINGS};
use tables::{Field, Type, TypeId, mark};

const CONTAINER: TypeId = ("core/v1", "Container");
const EPHEMERAL_CONTAINER: TypeId = ("core/v1", "EphemeralContainer");

fn main() {
    println!("cargo::rerun-if-changed=generator");
    let mut generator = Generator { types: tables::types(), ..Generator::default() };
    for (package, _, kinds) in PACKAGES {
        for kind in kinds.split_whitespace() {
            generator.structure((package, kind));
        }
    }
    let modules = generator.modules.iter().map(|(module, code)| {
        format!(
            "/// Generated from the tables of `schema`.\n\
             pub mod {module} {{\nuse crate::object::generated::*;\n{code}}}\n"
        )
    });
    let directory = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    fs::write(Path::new(&directory).join("types.rs"), modules.collect::<String>()).expect("OUT_DIR is writable");
}

#[derive(Default)]
struct Generator {
    types: BTreeMap<TypeId, Type>,
    structs: BTreeSet<TypeId>,
    /// The module and the values of each enum.
    enums: BTreeMap<&'static str, (&'static str, &'static str)>,
    modules: BTreeMap<&'static str, String>,
}

impl Generator {
    /// The fields of a type, with those of embedded types in their place.
    fn fields(&self, id: TypeId) -> Vec<Field> {
        let mut fields = Vec::new();
        for field in &self.types[&id].fields {
            match (field.name, field.target()) {
                // The codec handles these two at the root of a document.
                (".", Some((_, "TypeMeta"))) | ("managedFields", _) => {}
                (".", Some(embedded)) => fields.extend(self.fields(embedded)),
                _ => fields.push(field.clone()),
            }
        }
        // One struct serves all three kinds of containers.
        if id == CONTAINER {
            fields.extend(self.types[&EPHEMERAL_CONTAINER].fields.iter().filter(|field| field.name != ".").cloned());
        }
        fields
    }

    /// Generates a struct unless it exists, and returns its path.
    fn structure(&mut self, id: TypeId) -> String {
        let id = if id == EPHEMERAL_CONTAINER { CONTAINER } else { id };
        let module = module_of(id.0);
        let name = id.1;
        if self.structs.insert(id) {
            let code = self.struct_code(id);
            self.modules.entry(module).or_default().push_str(&code);
        }
        format!("{module}::{name}")
    }

    fn struct_code(&mut self, id: TypeId) -> String {
        let (package, name) = id;
        let fields = self.fields(id);
        let has = |name: &str| fields.iter().any(|field| field.name == name);
        let api_version = package.replace("core/", "").replace("meta/", "meta.k8s.io/");
        let is_kind = self.types[&id].marks.contains(&"kind");
        let type_meta = if is_kind { format!("Some(({api_version:?}, {name:?}))") } else { "None".to_owned() };
        let mut code = format!("structure! {{ {name} ({type_meta})\n");
        for field in &fields {
            let rust_name = snake_case(field.name);
            let rust_type = self.field_type(field);
            code += &format!("    {rust_name}: {rust_type} = {:?} {};\n", field.name, field.marks.contains(&"shown"));
        }
        code += "}\n";
        if is_kind && fields.iter().any(|field| field.target() == Some(("meta/v1", "ObjectMeta"))) {
            code += &format!("api_object! {{ {name} {api_version:?} }}\n");
        }
        if let Some((plural, namespaced)) = tables::resource(id) {
            let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
            code += &format!("built_in! {{ {name} {group:?} {version:?} {plural:?} {namespaced} }}\n");
        }
        if name.ends_with("Condition") && has("type") && has("status") {
            code += &format!("condition! {{ {name} }}\n");
        }
        code
    }

    fn field_type(&mut self, field: &Field) -> String {
        let form = field.target().and_then(|target| mark(&self.types[&target].marks, "form"));
        let element = match (field.target(), form, field.element()) {
            (_, Some("rfc3339"), _) if field.form.starts_with("map<") => "Time".to_owned(),
            (_, Some("rfc3339"), _) => "Option<Time>".to_owned(),
            (_, Some("rfc3339micro"), _) => "Option<MicroTime>".to_owned(),
            (_, Some("quantity"), _) => "Quantity".to_owned(),
            (_, Some("int|string"), _) => "IntOrString".to_owned(),
            (_, Some("rawjson"), _) => "RawJson".to_owned(),
            (_, Some("list"), _) => "List<Str>".to_owned(),
            (Some(target), None, _) => self.structure(target),
            (None, _, "string") => self.string_type(field),
            (None, _, "bool") => "bool".to_owned(),
            (None, _, "int32") => "i32".to_owned(),
            (None, _, "int64") => "i64".to_owned(),
            (None, _, "bytes") => "Bytes".to_owned(),
            _ => panic!("{}.{}: no Rust type for {}", field.owner.1, field.name, field.form),
        };
        let is_struct = field.target().is_some() && form.is_none();
        match field.marks.contains(&"ptr") && !element.starts_with("Option<") {
            _ if field.form.starts_with("[]") => format!("List<{element}>"),
            _ if field.form.starts_with("map<") => format!("Map<{element}>"),
            true if is_struct => format!("Option<Shared<{element}>>"),
            true => format!("Option<{element}>"),
            false => element,
        }
    }

    fn string_type(&mut self, field: &Field) -> String {
        let path = format!("{}.{}", field.owner.1, field.name);
        if IPS.contains(&path.as_str()) {
            return "Ip".to_owned();
        }
        if CIDRS.contains(&path.as_str()) {
            return "Cidr".to_owned();
        }
        let name = mark(&field.marks, "go").and_then(|go| go.rsplit('.').next()).unwrap_or_default();
        let listed = ENUMS.iter().find(|(listed, _)| *listed == name).map(|(_, values)| *values);
        let Some(values) = listed.or(mark(&field.marks, "enum")).filter(|_| !STRINGS.contains(&name)) else {
            return "Str".to_owned();
        };
        let (module, known) = *self.enums.entry(name).or_insert_with(|| {
            // Pods are generated first, and their conditions must not take this enum out of `meta`.
            let module = if name == "ConditionStatus" { "meta" } else { module_of(field.owner.0) };
            self.modules.entry(module).or_default().push_str(&enum_code(name, values));
            (module, values)
        });
        assert_eq!(known, values, "two enums are named {name}");
        format!("{module}::{name}")
    }
}

fn module_of(package: &str) -> &'static str {
    let found = PACKAGES.iter().find(|(name, ..)| *name == package);
    found.unwrap_or_else(|| panic!("{package} is missing in selection.rs")).1
}

fn enum_code(name: &str, values: &str) -> String {
    let variants = values.split(',').filter(|value| *value != "\"\"").map(|value| match value.split_once('=') {
        Some((variant, value)) => format!(" {variant} = {value:?},"),
        None if value == "*" => " All = \"*\",".to_owned(),
        None => {
            let words = value.split([' ', '/']).map(|word| word[..1].to_uppercase() + &word[1..]);
            format!(" {} = {value:?},", words.collect::<String>())
        }
    });
    format!("enumeration! {{ {name}{} }}\n", variants.collect::<String>())
}

/// `podIPs` becomes `pod_ips`, `setHostnameAsFQDN` becomes `set_hostname_as_fqdn`.
fn snake_case(name: &str) -> String {
    let letters = name.as_bytes();
    let mut snake = String::new();
    for (at, letter) in letters.iter().enumerate() {
        let is_lower = |at: usize| letters.get(at).is_some_and(u8::is_ascii_lowercase);
        let is_plural = letters.get(at + 1) == Some(&b's') && !is_lower(at + 2);
        if letter.is_ascii_uppercase() && at > 0 && (is_lower(at - 1) || is_lower(at + 1) && !is_plural) {
            snake.push('_');
        }
        snake.push(char::from(letter.to_ascii_lowercase()));
    }
    if ["continue", "ref", "type"].contains(&name) { snake + "_" } else { snake }
}
