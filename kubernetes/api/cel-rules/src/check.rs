//! The type checker. It reports undeclared references and calls that match no overload.

mod literals;

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr, SelectExpr, StructExpr,
    operators,
};

use self::literals::Elements;
use crate::error::ERRORS_MAX;
use crate::failure::shortened;
use crate::functions;
use crate::signatures::{self, TYPE_PARAMETERS_MAX};
use crate::types::{Kind, Substitution, Type, shown};
use crate::value::{JSON_PATCH, JSON_PATCH_STRINGS, Val, unescape};

/// How many leading arguments of a macro call declare variables. It is 0 for an ordinary function.
pub fn bound(name: &str, count: usize) -> usize {
    match (name, count) {
        ("bind", 3) | ("optMap" | "optFlatMap" | "sortBy", 2) => 1,
        ("all" | "exists" | "existsOne" | "exists_one", 3)
        | ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => 2,
        _ => 0,
    }
}

/// The name of a function in a namespace, such as `lists.range`. A variable does not shadow the namespace.
pub fn qualified_function(call: &CallExpr) -> Option<String> {
    let name = [name_of(call.target.as_ref()?)?, ".", &call.func_name].concat();
    signatures::of(&name).map(|_| name)
}

/// Resolves a qualified type name such as `google.protobuf.Timestamp`.
pub fn qualified_type(select: &SelectExpr) -> Option<&'static str> {
    let package = match &select.operand.expr {
        Expr::Ident(name) if ["kubernetes", "net"].contains(&name.as_str()) => name,
        Expr::Select(inner) if inner.field == "protobuf" && name_of(&inner.operand) == Some("google") => {
            "google.protobuf"
        }
        _ => return None,
    };
    functions::type_named(&format!("{package}.{}", select.field)).filter(|_| !select.test)
}

pub fn name_of(expression: &IdedExpr) -> Option<&str> {
    if let Expr::Ident(name) = &expression.expr { Some(name) } else { None }
}

pub struct Checked {
    /// The declared variables that the expression references.
    pub free: Vec<String>,
    /// The result type, if it could be inferred.
    pub result_type: Option<Type>,
    /// The cost kind of each subexpression, by ID. It is empty unless types are checked.
    pub kinds: HashMap<u64, Kind>,
    /// The runtime costs that do not depend on values, by ID: of constants, and of operators on `dyn` values.
    pub fixed_costs: BTreeMap<u64, u64>,
    /// The result type of each call of `sum`, by ID. An empty list does not show it.
    pub sums: BTreeMap<u64, Type>,
    /// The first error in the evaluation of a constant.
    pub constant_error: Option<String>,
    /// Each error with the ID of its subexpression.
    pub errors: Vec<(u64, String)>,
}

/// Checks references and infers types. Errors of types and literals are reported only if `is_typed` is set.
pub fn check(expression: &IdedExpr, variables: &[(&str, Type)], is_typed: bool) -> Checked {
    let mut checker = Checker {
        variables,
        is_typed,
        bound: Vec::new(),
        known: Substitution::default(),
        free: Vec::new(),
        errors: Vec::new(),
        literal_errors: Vec::new(),
        kinds: HashMap::new(),
        has_assumed_dyn: false,
        format_depth: 0,
        format_arguments: HashMap::new(),
        fixed_costs: BTreeMap::new(),
        sums: BTreeMap::new(),
        constant: None,
        constant_error: None,
    };
    let result_type = checker.visit(expression);
    let result_type = checker.known.resolve(&result_type).without_variables();
    let errors = if checker.errors.is_empty() { checker.literal_errors } else { checker.errors };
    Checked {
        free: checker.free,
        result_type: (!(checker.has_assumed_dyn && result_type.has_dyn())).then_some(result_type),
        kinds: checker.kinds,
        fixed_costs: checker.fixed_costs,
        sums: checker.sums,
        constant_error: checker.constant_error,
        errors,
    }
}

struct Checker<'a> {
    variables: &'a [(&'a str, Type)],
    is_typed: bool,
    bound: Vec<(&'a str, Type)>,
    known: Substitution,
    free: Vec<String>,
    errors: Vec<(u64, String)>,
    /// Errors in literals, which are reported only if there are no other errors.
    literal_errors: Vec<(u64, String)>,
    kinds: HashMap<u64, Kind>,
    /// Whether `dyn` was assumed for a type that could not be inferred.
    has_assumed_dyn: bool,
    /// The nesting depth of `format` calls, whose argument lists may mix types.
    format_depth: usize,
    /// The type names of the subexpressions within `format` calls, by ID.
    format_arguments: HashMap<u64, String>,
    fixed_costs: BTreeMap<u64, u64>,
    sums: BTreeMap<u64, Type>,
    /// The constant that was visited last, with its ID. An empty list or map stands for any other.
    constant: Option<(u64, Val<'a>)>,
    constant_error: Option<String>,
}

impl<'a> Checker<'a> {
    /// Errors beyond the limit are only counted, so their text is dropped.
    fn error(&mut self, id: u64, reason: String) {
        self.errors.push((id, if self.errors.len() < ERRORS_MAX { shortened(reason) } else { String::new() }));
    }

    fn undeclared(&mut self, id: u64, name: &str) -> Type {
        self.error(id, format!("undeclared reference to '{name}' (in container '')"));
        Type::Dyn
    }

    fn type_error(&mut self, id: u64, reason: String) -> Type {
        if self.is_typed {
            self.error(id, reason);
        }
        Type::Dyn
    }

    fn assume_dyn(&mut self) -> Type {
        self.has_assumed_dyn = true;
        Type::Dyn
    }

    fn resolved(&mut self, found: &Type) -> Type {
        self.known.try_resolve(found).unwrap_or_else(|| self.assume_dyn())
    }

    fn visit(&mut self, expression: &'a IdedExpr) -> Type {
        let found = self.type_of(expression);
        let (found, kind) = match self.known.try_resolve(&found) {
            Some(resolved) => (found, resolved.kind()),
            None => (self.assume_dyn(), Kind::Other),
        };
        if self.is_typed && self.format_depth > 0 {
            self.format_arguments.insert(expression.id, self.known.resolve(&found).runtime_name());
        }
        if self.is_typed {
            // An assumed type must not push the cost estimate over the limit.
            self.kinds
                .insert(expression.id, if self.has_assumed_dyn && kind == Kind::Other { Kind::Scalar } else { kind });
        }
        found
    }

    fn type_of(&mut self, expression: &'a IdedExpr) -> Type {
        let id = expression.id;
        match &expression.expr {
            Expr::Ident(name) => self.name(id, name.trim_start_matches('.')),
            Expr::Select(select) => {
                if let Some(name) = qualified_type(select) {
                    return type_of_type(name);
                }
                let operand = self.visit(&select.operand);
                let field = self.selection(id, &operand, &select.field, false);
                if select.test { Type::named("bool") } else { field }
            }
            Expr::Call(call) => self.call(id, call),
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::List(list) => self.list(id, list),
            Expr::Map(map) => self.map(id, map),
            Expr::Struct(object) => self.object(id, object),
            Expr::Literal(literal) => Type::named(match literal {
                LiteralValue::Boolean(_) => "bool",
                LiteralValue::Bytes(_) => "bytes",
                LiteralValue::Double(_) => "double",
                LiteralValue::Int(_) => "int",
                LiteralValue::Null => "null_type",
                LiteralValue::String(_) => "string",
                LiteralValue::UInt(_) => "uint",
            }),
            Expr::Unspecified => Type::Dyn,
        }
    }

    fn name(&mut self, id: u64, name: &str) -> Type {
        if let Some((_, found)) = self.bound.iter().rev().find(|(bound, _)| *bound == name) {
            return found.clone();
        }
        if let Some((_, found)) = self.variables.iter().find(|(variable, _)| *variable == name) {
            self.free.push(name.to_owned());
            return found.clone();
        }
        match functions::type_named(name) {
            Some(name) => type_of_type(name),
            None => self.undeclared(id, name),
        }
    }

    /// Whether a library is available. It is declared like a variable: `cel` for `cel.bind`, and `JSONPatch` for the
    /// constructors and functions of mutations.
    fn has_library(&self, library: &str) -> bool {
        !self.is_typed || self.variables.iter().any(|(name, _)| *name == library)
    }

    /// The type of `operand.name`, or with `is_optional` of `operand.?name`. It looks into one optional only.
    fn selection(&mut self, id: u64, operand: &Type, name: &str, is_optional: bool) -> Type {
        let field = match self.known.resolve(operand) {
            Type::Named(kind, parts) if kind == "optional_type" && parts.len() == 1 => self.field(id, &parts[0], name),
            _ if is_optional => self.field(id, operand, name),
            _ => return self.field(id, operand, name),
        };
        Type::with("optional_type", vec![field])
    }

    fn field(&mut self, id: u64, operand: &Type, name: &str) -> Type {
        match self.known.resolve(operand) {
            Type::Dyn | Type::Free(_) => Type::Dyn,
            Type::Object(object) => match object.fields.get(name).or_else(|| object.fields.get(&unescape(name)?)) {
                Some(field) => field.clone(),
                None => self.type_error(id, format!("undefined field '{name}'")),
            },
            Type::Named(kind, parts) => match (kind.as_ref(), parts.as_slice()) {
                ("map", [_, value]) => value.clone(),
                (JSON_PATCH, _) if JSON_PATCH_STRINGS.contains(&name) => Type::named("string"),
                (kind, _) if is_constructor(kind) => Type::Dyn,
                ("kubernetes.authorization.Authorizer", _) if name == "requestResource" => {
                    Type::named("kubernetes.authorization.ResourceCheck")
                }
                _ => {
                    let operand = Type::Named(kind, parts);
                    self.type_error(id, format!("type '{operand}' does not support field selection"))
                }
            },
        }
    }

    fn list(&mut self, id: u64, list: &'a ListExpr) -> Type {
        let mut items = Elements::default();
        let mut is_constant = true;
        for (at, element) in list.elements.iter().enumerate() {
            self.add_element(&mut items, element, list.optional_indices.binary_search(&at).is_ok());
            is_constant &= self.is_constant(element);
        }
        if is_constant {
            self.set_constant(id, Val::list(Vec::new()));
        }
        self.require_same_type(&items, 1);
        let item = items.common.unwrap_or_else(|| Type::Free(self.known.free(1)));
        Type::with("list", vec![item])
    }

    fn map(&mut self, id: u64, map: &'a MapExpr) -> Type {
        let mut keys = Elements::default();
        let mut values = Elements::default();
        let mut is_constant = true;
        for entry in &map.entries {
            let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
            self.add_element(&mut keys, &entry.key, false);
            is_constant &= self.is_constant(&entry.key);
            self.add_element(&mut values, &entry.value, entry.optional);
            is_constant &= self.is_constant(&entry.value);
        }
        if is_constant {
            self.set_constant(id, Val::Map(Rc::default()));
        }
        let parts = [keys, values].map(|all| {
            self.require_same_type(&all, usize::MAX);
            all.common.unwrap_or_else(|| Type::Free(self.known.free(1)))
        });
        self.resolved(&Type::with("map", parts.into()))
    }

    fn object(&mut self, id: u64, object: &'a StructExpr) -> Type {
        let name = &object.type_name;
        if self.is_typed && !(self.has_library(JSON_PATCH) && is_constructor(name)) {
            return self.undeclared(id, name);
        }
        for entry in &object.entries {
            let EntryExpr::StructField(field) = &entry.expr else { continue };
            let found = self.element(&field.value, field.optional);
            let is_string = name == JSON_PATCH && JSON_PATCH_STRINGS.contains(&field.field.as_str());
            if is_string && !self.known.unify(&found, &Type::named("string")) {
                let found = self.known.resolve(&found);
                let reason =
                    format!("expected type of field '{}' is 'string' but provided type is '{found}'", field.field);
                self.type_error(entry.id, reason);
            }
        }
        Type::Named(shortened(name.clone()).into(), Vec::new())
    }

    /// The type of an element of a literal. One that is marked with `?` must be an optional, and is unwrapped.
    fn element(&mut self, element: &'a IdedExpr, is_optional: bool) -> Type {
        let found = self.visit(element);
        if is_optional { self.unwrap_optional(element.id, &found) } else { found }
    }

    fn unwrap_optional(&mut self, id: u64, optional: &Type) -> Type {
        match self.known.resolve(optional) {
            Type::Named(kind, mut parts) if kind == "optional_type" => parts.pop().unwrap_or(Type::Dyn),
            Type::Dyn | Type::Free(_) => Type::Dyn,
            other => self.type_error(id, format!("expected type 'optional_type({other})' but found '{other}'")),
        }
    }

    /// Visits an expression that must have the type `wanted`, and returns its own type.
    fn require(&mut self, expression: &'a IdedExpr, wanted: &'static str) -> Type {
        let found = self.visit(expression);
        let wanted = Type::read(wanted);
        if !self.known.unify(&found, &wanted) {
            let found = self.known.resolve(&found);
            return self.type_error(expression.id, format!("expected type '{wanted}' but found '{found}'"));
        }
        found
    }

    /// The types of the variables of a comprehension. A single one has the items of a list or the keys of a map, and
    /// comes second.
    fn range(&mut self, expression: &'a IdedExpr, count: usize) -> (Type, Type) {
        let range = self.visit(expression);
        match self.known.resolve(&range) {
            Type::Named(kind, parts) if kind == "list" && parts.len() == 1 => (Type::named("int"), parts[0].clone()),
            Type::Named(kind, parts) if kind == "map" && parts.len() == 2 => {
                (parts[0].clone(), parts[count - 1].clone())
            }
            Type::Dyn | Type::Free(_) => (Type::Dyn, Type::Dyn),
            other => {
                let reason = format!(
                    "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                self.type_error(expression.id, reason);
                (Type::Dyn, Type::Dyn)
            }
        }
    }

    fn fold(&mut self, fold: &'a ComprehensionExpr) -> Type {
        let (_, item) = self.range(&fold.iter_range, 1);
        let start = self.visit(&fold.accu_init);
        let depth = self.bound.len();
        self.bound.push((&fold.accu_var, start.clone()));
        self.bound.push((&fold.iter_var, item));
        self.visit(&fold.loop_cond);
        let step = self.visit(&fold.loop_step);
        self.known.unify(&step, &start);
        let result = self.visit(&fold.result);
        self.bound.truncate(depth);
        result
    }

    fn call(&mut self, id: u64, call: &'a CallExpr) -> Type {
        let name = call.func_name.as_str();
        let count = bound(name, call.args.len());
        if count > 0 && (name != "bind" || self.has_library("cel")) {
            return self.macro_call(call, count);
        }
        if [operators::LOGICAL_AND, operators::LOGICAL_OR].contains(&name) {
            for argument in &call.args {
                self.require(argument, "bool");
            }
            return Type::named("bool");
        }
        if let ("_?._", [operand, field]) = (name, call.args.as_slice())
            && let Some(field) = text(field)
        {
            let operand = self.visit(operand);
            return self.selection(id, &operand, field, true);
        }
        let is_available = |name: &String| !name.starts_with("jsonpatch.") || self.has_library(JSON_PATCH);
        let qualified = qualified_function(call).filter(is_available);
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let name = qualified.as_deref().unwrap_or(name);
        let mut parameters: Vec<Type> = target.map(|target| self.visit(target)).into_iter().collect();
        let is_format = usize::from(name == "format");
        self.format_depth += is_format;
        for argument in &call.args {
            parameters.push(self.visit(argument));
        }
        self.format_depth -= is_format;
        self.check_arguments(id, name, call);
        self.fold_conversion(id, name, call);
        let result_type = self.apply(id, name, target.is_some(), &parameters);
        match (name, call.args.last()) {
            ("sum", _) => drop(self.sums.insert(id, result_type.clone())),
            // Upstream turns a constant list into a set.
            (operators::IN, Some(list)) if matches!(list.expr, Expr::List(_)) && self.is_constant(list) => {
                self.fixed_costs.insert(id, 0);
            }
            _ => {}
        }
        result_type
    }

    /// Checks a macro call whose first `count` arguments declare variables.
    fn macro_call(&mut self, call: &'a CallExpr, count: usize) -> Type {
        let name = call.func_name.as_str();
        let mut body = &call.args[count..];
        let (key, value) = match (name, &call.target) {
            ("bind", _) => {
                let given = self.visit(&body[0]);
                body = &body[1..];
                (Type::Dyn, given)
            }
            ("optMap" | "optFlatMap", Some(target)) => {
                let given = self.visit(target);
                (Type::Dyn, self.unwrap_optional(target.id, &given))
            }
            (_, Some(range)) => self.range(range, count),
            (_, None) => (Type::Dyn, Type::Dyn),
        };
        let depth = self.bound.len();
        for (name, found) in call.args[..count].iter().rev().zip([value.clone(), key.clone()]) {
            match &name.expr {
                Expr::Ident(name) => self.bound.push((name, found)),
                _ => self.error(name.id, "argument must be a simple name".to_owned()),
            }
        }
        if count == 2 && name_of(&call.args[1]).is_some_and(|second| name_of(&call.args[0]) == Some(second)) {
            let reason = format!("duplicate variable name: {}", name_of(&call.args[1]).unwrap_or_default());
            self.type_error(call.args[1].id, reason);
        }
        let (last, filter) = body.split_last().expect("a macro has more arguments than names");
        for condition in filter {
            self.require(condition, "bool");
        }
        let last = match name {
            "all" | "exists" | "existsOne" | "exists_one" => self.require(last, "bool"),
            "optFlatMap" => self.require(last, "optional_type<dyn>"),
            "transformMapEntry" => self.require(last, "map<dyn,dyn>"),
            _ => self.visit(last),
        };
        self.bound.truncate(depth);
        let result_type = match name {
            "transformMapEntry" if last == Type::Dyn => Type::read("map<dyn,dyn>"),
            "bind" | "optFlatMap" | "transformMapEntry" => last,
            "optMap" => Type::with("optional_type", vec![last]),
            "sortBy" => Type::with("list", vec![value]),
            "transformList" => Type::with("list", vec![last]),
            "transformMap" => Type::with("map", vec![key, last]),
            _ => Type::named("bool"),
        };
        self.resolved(&result_type)
    }

    fn apply(&mut self, id: u64, name: &str, is_member: bool, parameters: &[Type]) -> Type {
        let Some(signatures) = signatures::of(name) else {
            return if is_member && !self.is_typed { self.assume_dyn() } else { self.undeclared(id, name) };
        };
        let mut result_type: Option<Type> = None;
        for signature in signatures {
            if signature.is_member != is_member || signature.parameters.len() != parameters.len() {
                continue;
            }
            let first = self.known.free(TYPE_PARAMETERS_MAX);
            let wanted = signature.parameters.iter().map(|wanted| wanted.moved(first));
            if self.known.unify_all(parameters.iter().zip(wanted)) {
                // Upstream charges for the sizes of these operands only if it knows their types.
                if result_type.is_some() && [operators::IN, operators::ADD].contains(&name) {
                    self.fixed_costs.insert(id, 1);
                }
                let result = self.known.resolve(&signature.result_type.moved(first));
                result_type = Some(result_type.filter(|known| *known != result).map_or(result, |_| Type::Dyn));
            }
        }
        if let Some(result_type) = result_type {
            return result_type;
        }
        let parameters: Vec<Type> = parameters.iter().map(|found| self.known.resolve(found)).collect();
        let parameters = match parameters.as_slice() {
            [target, parameters @ ..] if is_member => format!("{target}.({})", shown(parameters)),
            parameters => format!("({})", shown(parameters)),
        };
        self.type_error(id, format!("found no matching overload for '{name}' applied to '{parameters}'"))
    }
}

fn is_constructor(name: &str) -> bool {
    name == JSON_PATCH || name == "Object" || name.starts_with("Object.")
}

/// The type of an identifier that names a type: `type(int)` for `int`.
fn type_of_type(name: &'static str) -> Type {
    let named = Type::read(match name {
        "list" => "list<dyn>",
        "map" => "map<dyn,dyn>",
        "optional_type" => "optional_type<dyn>",
        "google.protobuf.Duration" => "duration",
        "google.protobuf.Timestamp" => "timestamp",
        other => other,
    });
    Type::with("type", vec![named])
}

fn text(expression: &IdedExpr) -> Option<&str> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}
