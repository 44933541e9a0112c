//! An expression of a policy, what it may name, and how its failure is told.

use std::fmt;
use std::sync::LazyLock;

use serde_json::Value;

use crate::eval::{Budget, Failure, Variables};
use crate::program::Program;
use crate::types::Type;
use crate::value::Val;

/// Types of `request` and `namespaceObject`.
static OBJECTS: LazyLock<[Type; 2]> = LazyLock::new(|| {
    let object = |name, fields: &[(&str, Type)]| {
        Type::object(name, fields.iter().map(|(name, kind)| ((*name).to_owned(), kind.clone())))
    };
    let kind =
        Type::plain("kubernetes.GroupVersionKind", &[("group", "string"), ("version", "string"), ("kind", "string")]);
    let resource = Type::plain(
        "kubernetes.GroupVersionResource",
        &[("group", "string"), ("version", "string"), ("resource", "string")],
    );
    let user =
        [("username", "string"), ("uid", "string"), ("groups", "list<string>"), ("extra", "map<string,list<string>>")];
    let text = || Type::named("string");
    let request = [
        ("kind", kind.clone()),
        ("resource", resource.clone()),
        ("subResource", text()),
        ("requestKind", kind),
        ("requestResource", resource),
        ("requestSubResource", text()),
        ("name", text()),
        ("namespace", text()),
        ("operation", text()),
        ("userInfo", Type::plain("kubernetes.UserInfo", &user)),
        ("dryRun", Type::named("bool")),
        ("options", Type::Dyn),
    ];
    let metadata = [
        ("name", "string"),
        ("generateName", "string"),
        ("namespace", "string"),
        ("labels", "map<string,string>"),
        ("annotations", "map<string,string>"),
        ("UID", "string"),
        ("creationTimestamp", "timestamp"),
        ("deletionGracePeriodSeconds", "int"),
        ("deletionTimestamp", "timestamp"),
        ("generation", "int"),
        ("resourceVersion", "string"),
        ("finalizers", "list<string>"),
    ];
    let condition = [
        ("status", "string"),
        ("type", "string"),
        ("lastTransitionTime", "timestamp"),
        ("message", "string"),
        ("reason", "string"),
    ];
    let conditions = Type::with("list", vec![Type::plain("kubernetes.NamespaceCondition", &condition)]);
    let namespace = [
        ("metadata", Type::plain("kubernetes.NamespaceMetadata", &metadata)),
        ("spec", Type::plain("kubernetes.NamespaceSpec", &[("finalizers", "list<string>")])),
        ("status", object("kubernetes.NamespaceStatus", &[("conditions", conditions), ("phase", text())])),
    ];
    [object("kubernetes.AdmissionRequest", &request), object("kubernetes.Namespace", &namespace)]
});

/// What an expression may name.
#[derive(Clone, Debug, Default)]
pub struct Names {
    pub has_params: bool,
    pub lacks_authorizer: bool,
    /// The policy's variables so far; `None` if it has none at all.
    pub variables: Option<Vec<(String, Type)>>,
    /// The types of `object` and `params`, for type checking; `dyn` otherwise.
    pub object: Option<Type>,
    pub params: Option<Type>,
}

#[derive(Debug)]
pub struct Expression {
    text: String,
    program: Result<Program, String>,
}

/// Why an expression has no value.
#[derive(Debug)]
pub enum Fault {
    /// In the compiler's words.
    Unreadable(String),
    Failed(String),
    /// Nothing more is evaluated.
    OutOfBudget,
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Unreadable(why) => write!(out, "compilation error: {why}"),
            Fault::Failed(why) => out.write_str(why),
            Fault::OutOfBudget => out.write_str(
                "validation failed due to running out of cost budget, no further validation rules will be run",
            ),
        }
    }
}

impl Names {
    /// For conditions, which know no variables.
    pub fn of_conditions(owner: &Value) -> Names {
        Names { has_params: owner.get("paramKind").is_some(), ..Names::default() }
    }

    /// For everything else of a policy's spec, before its first variable.
    pub fn of_policy(spec: &Value) -> Names {
        let is_composed = !list(spec, "variables").is_empty() || spec.get("mutations").is_some();
        Names { variables: is_composed.then(Vec::new), ..Names::of_conditions(spec) }
    }

    /// A variable, for all expressions after it.
    pub fn add(&mut self, variable: String, value: Option<&Program>) {
        let gives = value.and_then(|program| program.gives.clone());
        self.variables.get_or_insert_default().push((variable, gives.unwrap_or(Type::Dyn)));
    }

    /// Reads a text. `types`: what it may give, anything if there are none.
    pub fn read(&self, text: &str, types: &[&str]) -> Result<Program, String> {
        let [request, namespace] = OBJECTS.clone();
        let [object, params] = [&self.object, &self.params].map(|known| known.clone().unwrap_or(Type::Dyn));
        let mut names = vec![
            ("object", object.clone()),
            ("oldObject", object),
            ("request", request),
            ("namespaceObject", namespace),
        ];
        names.extend(self.has_params.then_some(("params", params)));
        let authorizer = ("authorizer", Type::named("kubernetes.authorization.Authorizer"));
        names.extend((!self.lacks_authorizer).then_some(authorizer));
        let variables =
            self.variables.iter().map(|all| ("variables", Type::object("kubernetes.variables", all.clone())));
        names.extend(variables);
        let program = Program::typed(text, &names).map_err(|why| format!("compilation failed: {why}"))?;
        if types.is_empty() { Ok(program) } else { program.gives(types) }
    }
}

impl Expression {
    pub fn read(owner: &Value, field: &str, names: &Names, types: &[&str]) -> Expression {
        let text = text(owner, field);
        Expression { program: names.read(&text, types), text }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn program(&self) -> Result<&Program, &str> {
        self.program.as_ref().map_err(String::as_str)
    }

    pub fn misnamed(&self) -> Option<String> {
        self.program.as_ref().ok()?.misnamed()
    }

    pub fn eval<'a>(&'a self, scope: &dyn Variables<'a>, budget: &Budget) -> Result<Val<'a>, Fault> {
        let program = self.program.as_ref().map_err(|why| Fault::Unreadable(why.clone()))?;
        match program.eval(scope, budget) {
            Err(Failure::TooCostly) if budget.is_spent() => Err(Fault::OutOfBudget),
            Err(failure) => Err(Fault::Failed(format!("expression '{}' resulted in error: {failure}", self.text))),
            Ok(value) => Ok(value),
        }
    }
}

/// Whether a mutation is a JSON patch, where its expression is, and what that gives.
pub fn mutation(row: &Value) -> (bool, &Value, &'static [&'static str]) {
    let is_patch = row.get("patchType").and_then(Value::as_str) == Some("JSONPatch");
    let (field, types): (&str, &'static [&'static str]) =
        if is_patch { ("jsonPatch", &["list(JSONPatch)"]) } else { ("applyConfiguration", &["Object"]) };
    (is_patch, row.get(field).unwrap_or(&Value::Null), types)
}

pub fn list<'v>(owner: &'v Value, field: &str) -> &'v [Value] {
    owner.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub fn text(owner: &Value, field: &str) -> String {
    owner.get(field).and_then(Value::as_str).unwrap_or("").to_owned()
}
