//! The type checker. It reports undeclared references and calls that match no overload.

use std::collections::HashMap;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, operators};

use crate::budget::Budget;
use crate::error::ERRORS_MAX;
use crate::failure::shortened;
use crate::functions;
use crate::signatures::{self, TYPE_PARAMETERS_MAX};
use crate::types::{Kind, Substitution, Type, shown};
use crate::value::{Val, unescape};

/// Type names and function namespaces, which are valid identifiers without a declaration.
const NAMES: [&str; 20] = [
    "bool",
    "bytes",
    "double",
    "dyn",
    "format",
    "google",
    "int",
    "ip",
    "jsonpatch",
    "kubernetes",
    "list",
    "lists",
    "map",
    "net",
    "null_type",
    "optional",
    "optional_type",
    "sets",
    "string",
    "strings",
];
const OTHER_NAMES: [&str; 3] = ["timestamp", "type", "uint"];

/// How many leading arguments of a macro call declare variables. It is 0 for an ordinary function.
pub fn bound(name: &str, count: usize) -> usize {
    match (name, count) {
        ("bind", 3) | ("optMap" | "optFlatMap" | "sortBy", 2) => 1,
        (
            "all" | "exists" | "existsOne" | "exists_one" | "transformList" | "transformMap" | "transformMapEntry",
            3 | 4,
        ) => 2,
        _ => 0,
    }
}

pub struct Checked {
    /// The declared variables that the expression references.
    pub free: Vec<String>,
    /// The result type, if it could be inferred.
    pub result_type: Option<Type>,
    /// The cost kind of each subexpression, by ID. It is empty unless types are checked.
    pub kinds: HashMap<u64, Kind>,
    /// Each error with the ID of its subexpression.
    pub errors: Vec<(u64, String)>,
}

/// Checks references, and also types if `is_typed` is set.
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
    };
    let result_type = checker.visit(expression);
    let result_type = checker.known.resolve(&result_type).without_variables();
    let errors = if checker.errors.is_empty() { checker.literal_errors } else { checker.errors };
    Checked {
        free: checker.free,
        result_type: (is_typed && !(checker.has_assumed_dyn && result_type.has_dyn())).then_some(result_type),
        kinds: checker.kinds,
        errors,
    }
}

/// The common type of the elements of a list or map literal that were seen so far.
#[derive(Default)]
struct ElementType {
    found: Option<Type>,
    is_mixed: bool,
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
                let operand = self.visit(&select.operand);
                let field = self.field(id, &operand, &select.field);
                if select.test { Type::named("bool") } else { field }
            }
            Expr::Call(call) => self.call(id, call),
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::List(list) => self.list(list),
            Expr::Map(map) => {
                let mut key = ElementType::default();
                let mut value = ElementType::default();
                for entry in &map.entries {
                    let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
                    self.join(&mut key, &entry.key, false);
                    self.join(&mut value, &entry.value, entry.optional);
                }
                let first = self.known.free(TYPE_PARAMETERS_MAX);
                let parts = vec![key.found.unwrap_or(Type::Free(first)), value.found.unwrap_or(Type::Free(first + 1))];
                self.resolved(&Type::with("map", parts))
            }
            Expr::Struct(object) => {
                for entry in &object.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        self.visit(&field.value);
                    }
                }
                Type::Named(shortened(object.type_name.clone()).into(), Vec::new())
            }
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
        if functions::type_named(name).is_some() {
            return Type::named("type");
        }
        let is_known = NAMES.contains(&name) || OTHER_NAMES.contains(&name) || name.starts_with('@');
        if is_known { self.assume_dyn() } else { self.undeclared(id, name) }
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
                ("optional_type", [inner]) => Type::with("optional_type", vec![self.field(id, inner, name)]),
                ("type", _) => self.assume_dyn(),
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

    fn list(&mut self, list: &'a ListExpr) -> Type {
        let mut item = ElementType::default();
        for (at, element) in list.elements.iter().enumerate() {
            self.join(&mut item, element, list.optional_indices.binary_search(&at).is_ok());
        }
        let item = item.found.unwrap_or_else(|| Type::Free(self.known.free(1)));
        Type::with("list", vec![item])
    }

    /// Adds an element of a list or map literal. All elements must have the same type.
    fn join(&mut self, all: &mut ElementType, element: &'a IdedExpr, is_optional: bool) {
        let mut found = self.visit(element);
        if is_optional {
            found = self.inner(&found);
        }
        let Some(known) = &all.found else {
            all.found = Some(found);
            return;
        };
        let is_same =
            self.known.unify(&found, known) && (self.has_assumed_dyn || (found == Type::Dyn) == (*known == Type::Dyn));
        if !is_same {
            if self.is_typed && self.format_depth == 0 && !all.is_mixed {
                let known = self.known.resolve(known);
                let found = self.known.resolve(&found);
                self.literal_errors
                    .push((element.id, shortened(format!("expected type '{known}' but found '{found}'"))));
            }
            *all = ElementType { found: Some(Type::Dyn), is_mixed: true };
        }
    }

    /// The key and value types of a map, or the index and element types of a list.
    fn range(&mut self, expression: &'a IdedExpr) -> (Type, Type) {
        let range = self.visit(expression);
        match self.known.resolve(&range) {
            Type::Named(kind, parts) if kind == "list" && parts.len() == 1 => (Type::named("int"), parts[0].clone()),
            Type::Named(kind, parts) if kind == "map" && parts.len() == 2 => (parts[0].clone(), parts[1].clone()),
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
        let (key, value) = self.range(&fold.iter_range);
        let start = self.visit(&fold.accu_init);
        let depth = self.bound.len();
        self.bound.push((&fold.accu_var, start.clone()));
        match &fold.iter_var2 {
            Some(second) => self.bound.extend([(fold.iter_var.as_str(), key), (second, value)]),
            None => {
                let range = if matches!(&key, Type::Named(kind, _) if kind == "int") { value } else { key };
                self.bound.push((&fold.iter_var, range));
            }
        }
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
        // `cel.bind` is available only where `cel` is declared.
        let is_unknown = name == "bind" && self.is_typed && !self.variables.iter().any(|(name, _)| *name == "cel");
        if count > 0 && !is_unknown {
            return self.macro_call(call, count);
        }
        if [operators::LOGICAL_AND, operators::LOGICAL_OR].contains(&name) {
            for argument in &call.args {
                let found = self.visit(argument);
                if !self.known.unify(&found, &Type::named("bool")) {
                    let found = self.known.resolve(&found);
                    self.type_error(argument.id, format!("expected type 'bool' but found '{found}'"));
                }
            }
            return Type::named("bool");
        }
        if let ("_?._", [operand, field]) = (name, call.args.as_slice())
            && let Some(field) = text(field)
        {
            let operand = self.visit(operand);
            let found = self.field(id, &operand, field);
            let is_optional = matches!(&found, Type::Named(kind, _) if kind == "optional_type");
            return if is_optional { found } else { Type::with("optional_type", vec![found]) };
        }
        let qualified = call.target.as_ref().and_then(|target| self.qualified(target, name));
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let name = qualified.as_deref().unwrap_or(name);
        let mut parameters: Vec<Type> = target.map(|target| self.visit(target)).into_iter().collect();
        let is_format = usize::from(name == "format");
        self.format_depth += is_format;
        for argument in &call.args {
            parameters.push(self.visit(argument));
        }
        self.format_depth -= is_format;
        self.literal(name, call);
        self.apply(id, name, target.is_some(), &parameters)
    }

    /// The qualified function name, such as `lists.range`, unless a variable shadows the namespace.
    fn qualified(&self, target: &IdedExpr, name: &str) -> Option<String> {
        let Expr::Ident(namespace) = &target.expr else { return None };
        let is_value = self.bound.iter().any(|(bound, _)| bound == namespace)
            || self.variables.iter().any(|(variable, _)| variable == namespace);
        let qualified = format!("{namespace}.{name}");
        (!is_value && (signatures::of(&qualified).is_some() || functions::is_known(&qualified))).then_some(qualified)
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
                (Type::Dyn, self.inner(&given))
            }
            (_, Some(range)) => self.range(range),
            (_, None) => (Type::Dyn, Type::Dyn),
        };
        let depth = self.bound.len();
        for (name, found) in call.args[..count].iter().rev().zip([value.clone(), key.clone()]) {
            match &name.expr {
                Expr::Ident(name) => self.bound.push((name, found)),
                _ => self.error(name.id, "argument must be a simple name".to_owned()),
            }
        }
        let last = body.iter().fold(Type::Dyn, |_, argument| self.visit(argument));
        self.bound.truncate(depth);
        let result_type = match name {
            "bind" | "optFlatMap" | "transformMapEntry" => last,
            "optMap" => Type::with("optional_type", vec![last]),
            "sortBy" => Type::with("list", vec![value]),
            "transformList" => Type::with("list", vec![last]),
            "transformMap" => Type::with("map", vec![key, last]),
            _ => Type::named("bool"),
        };
        self.resolved(&result_type)
    }

    /// The type inside an optional.
    fn inner(&self, optional: &Type) -> Type {
        match self.known.resolve(optional) {
            Type::Named(_, parts) if parts.len() == 1 => parts[0].clone(),
            _ => Type::Dyn,
        }
    }

    fn apply(&mut self, id: u64, name: &str, is_member: bool, parameters: &[Type]) -> Type {
        let Some(signatures) = signatures::of(name) else {
            let is_known = functions::is_known(name) || is_member && !self.is_typed || name.starts_with('@');
            return if is_known { self.assume_dyn() } else { self.undeclared(id, name) };
        };
        let mut result_type: Option<Type> = None;
        for signature in signatures {
            if signature.is_member != is_member || signature.parameters.len() != parameters.len() {
                continue;
            }
            let first = self.known.free(TYPE_PARAMETERS_MAX);
            let wanted = signature.parameters.iter().map(|wanted| wanted.moved(first));
            if self.known.unify_all(parameters.iter().zip(wanted)) {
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

    /// Reports a duration, timestamp or regular expression literal that cannot be parsed.
    fn literal(&mut self, name: &str, call: &CallExpr) {
        let Some((argument, text)) = call.args.last().and_then(|last| Some((last, text(last)?))) else { return };
        let is_invalid = || match name {
            "duration" | "timestamp" => functions::call(name, &[Val::text(text)], &Budget::default()).is_err(),
            "matches" => schema::pattern::validate(text).is_err(),
            _ => false,
        };
        if self.is_typed && is_invalid() {
            self.literal_errors.push((argument.id, format!("invalid {name} argument")));
        }
    }
}

fn text(expression: &IdedExpr) -> Option<&str> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}
