//! Compiles and evaluates one expression of a policy.

use std::sync::LazyLock;

use serde_json::Value;

use crate::budget::Budget;
use crate::error::ExpressionError;
use crate::eval::Variables;
use crate::failure::Failure;
use crate::program::Program;
use crate::types::Type;
use crate::value::{JSON_PATCH, Val};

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

/// The variables that are declared for an expression.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub has_params: bool,
    pub lacks_authorizer: bool,
    /// Whether `Object`, `JSONPatch` and `jsonpatch.escapeKey` are declared, as in mutations.
    pub has_patch_types: bool,
    /// The policy variables that were declared so far. `None` leaves `variables` itself undeclared.
    pub variables: Option<Vec<(String, Type)>>,
    /// The types of `object` and `params`, for type checking; `dyn` otherwise.
    pub object: Option<Type>,
    pub params: Option<Type>,
}

#[derive(Debug)]
pub struct Expression {
    text: String,
    program: Result<Program, ExpressionError>,
}

/// Why a policy expression could not be evaluated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    #[error("compilation error: {0}")]
    Compile(ExpressionError),
    #[error("expression '{expression}' resulted in error: {cause}")]
    Failed { expression: String, cause: Failure },
    /// The cost budget is exhausted, so no further expressions are evaluated.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OutOfBudget,
}

impl Environment {
    /// The environment of match conditions, which cannot use `variables`.
    pub fn for_conditions(owner: &Value) -> Environment {
        Environment { has_params: owner.get("paramKind").is_some(), ..Environment::default() }
    }

    /// The environment of a policy's other expressions, before any variable is declared.
    pub fn for_policy(spec: &Value) -> Environment {
        let is_composed = !list(spec, "variables").is_empty() || spec.get("mutations").is_some();
        Environment { variables: is_composed.then(Vec::new), ..Environment::for_conditions(spec) }
    }

    /// Declares a policy variable for the expressions that follow it.
    pub fn add(&mut self, variable: String, value: Option<&Program>) {
        let result_type = value.and_then(|program| program.result_type.clone());
        self.variables.get_or_insert_default().push((variable, result_type.map_or(Type::Dyn, variable_type)));
    }

    /// Compiles an expression. `types` lists the allowed result types; an empty list allows any.
    pub fn compile(&self, text: &str, types: &[&str]) -> Result<Program, ExpressionError> {
        let program = Program::compile_typed(text, &self.declarations())?;
        if types.is_empty() { Ok(program) } else { program.require_type(types) }
    }

    fn declarations(&self) -> Vec<(&'static str, Type)> {
        let [request, namespace] = OBJECTS.clone();
        let [object, params] = [&self.object, &self.params].map(|known| known.clone().unwrap_or(Type::Dyn));
        let mut declarations = vec![
            ("object", object.clone()),
            ("oldObject", object),
            ("request", request),
            ("namespaceObject", namespace),
        ];
        declarations.extend(self.has_params.then_some(("params", params)));
        let authorizer = ("authorizer", Type::named("kubernetes.authorization.Authorizer"));
        declarations.extend((!self.lacks_authorizer).then_some(authorizer));
        let variables =
            self.variables.iter().map(|all| ("variables", Type::object("kubernetes.variables", all.clone())));
        declarations.extend(variables);
        declarations.extend(self.has_patch_types.then(|| (JSON_PATCH, Type::read("type<JSONPatch>"))));
        declarations
    }
}

/// The type that later expressions see of a variable. Objects, optionals and the libraries' types become `dyn`.
fn variable_type(of_value: Type) -> Type {
    const KEPT: [&str; 11] =
        ["bool", "bytes", "double", "duration", "int", "list", "map", "null_type", "string", "timestamp", "uint"];
    match of_value {
        Type::Named(name, parts) if KEPT.contains(&name.as_ref()) => {
            Type::Named(name, parts.into_iter().map(variable_type).collect())
        }
        _ => Type::Dyn,
    }
}

impl Expression {
    /// Compiles an expression of a stored policy. Its types were checked when it was written.
    pub fn compile(owner: &Value, field: &str, environment: &Environment) -> Expression {
        let text = text(owner, field);
        let program = Program::compile_stored(&text, &environment.declarations()).map_err(ExpressionError::from);
        Expression { text, program }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn program(&self) -> Result<&Program, &ExpressionError> {
        self.program.as_ref()
    }

    pub fn eval<'a>(&'a self, scope: &dyn Variables<'a>, budget: &Budget) -> Result<Val<'a>, EvalError> {
        let program = self.program.as_ref().map_err(|reason| EvalError::Compile(reason.clone()))?;
        match program.eval(scope, budget) {
            Err(Failure::TooCostly) if budget.is_spent() => Err(EvalError::OutOfBudget),
            Err(cause) => Err(EvalError::Failed { expression: self.text.clone(), cause }),
            Ok(value) => Ok(value),
        }
    }
}

/// Whether a mutation is a JSON patch, the object that holds its expression, and the required result type.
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
