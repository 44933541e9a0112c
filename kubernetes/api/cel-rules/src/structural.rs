//! Derives the CEL types of custom resources from their structural schemas.

use schema::structural::Rules;

use crate::types::Type;

impl Type {
    /// The type of `self` in the rules of `schema`, or `None` if the schema does not give its values a type.
    pub(crate) fn of_schema(schema: &Rules, is_resource: bool) -> Option<Type> {
        at_path(schema, is_resource, "")
    }
}

fn at_path(schema: &Rules, is_resource: bool, path: &str) -> Option<Type> {
    let below = |schema: &Rules, step: &str| at_path(schema, schema.is_embedded, &format!("{path}.{step}"));
    Some(match (schema.types.as_slice(), schema.values()) {
        (["integer", "string"], _) => Type::Dyn,
        (["array"], _) => Type::with("list", vec![below(schema.items.as_deref()?, "@idx")?]),
        (["object"], Some(values)) => Type::with("map", vec![Type::named("string"), below(values, "@elem")?]),
        (["object"], None) => {
            // Fields without a type are hidden from the rules.
            let fields = schema.properties.iter().filter_map(|(name, field)| Some((name.clone(), below(field, name)?)));
            let mut fields: Vec<(String, Type)> = fields.collect();
            if is_resource && !declares_type_and_name(schema) {
                let strings = |names: [&str; 2]| names.map(|name| (name.to_owned(), Type::named("string")));
                let metadata =
                    Type::object_at("selfType", format!("{path}.metadata"), strings(["name", "generateName"]));
                fields.extend(strings(["apiVersion", "kind"]));
                fields.push(("metadata".to_owned(), metadata));
            }
            Type::object_at("selfType", path.to_owned(), fields)
        }
        (["string"], _) => Type::named(match schema.format.as_str() {
            "date" | "date-time" => "timestamp",
            "duration" => "duration",
            "byte" => "bytes",
            _ => "string",
        }),
        (["integer"], _) => Type::named("int"),
        (["number"], _) => Type::named("double"),
        (["boolean"], _) => Type::named("bool"),
        _ => return None,
    })
}

/// Whether the schema declares `apiVersion`, `kind`, `metadata.name` and `metadata.generateName`. If not, they are
/// added, and rules see no other metadata.
pub(crate) fn declares_type_and_name(schema: &Rules) -> bool {
    let has = |of: &Rules, names: [&str; 2]| names.iter().all(|name| of.properties.contains_key(*name));
    has(schema, ["apiVersion", "kind"])
        && schema.properties.get("metadata").is_some_and(|it| has(it, ["name", "generateName"]))
}
