//! Finds names that nobody declared, and values that a function does not take.

use std::collections::HashMap;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, operators};

use crate::eval::Budget;
use crate::functions;
use crate::signatures::{self, FREE_MAX};
use crate::types::{Kind, Known, Type, shown};
use crate::value::{Val, unescape};

/// Names of types, and those that functions have before their dot.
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

/// Calls whose first arguments name variables for the others.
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

/// Types with more parts than this are not followed.
const PARTS_MAX: usize = 1000;

pub struct Checked {
    /// Variables that are asked for.
    pub free: Vec<String>,
    /// What the expression gives, if it is known.
    pub gives: Option<Type>,
    /// Of each part, where types matter.
    pub kinds: HashMap<u64, Kind>,
    /// The part of the expression, and what is wrong with it.
    pub faults: Vec<(u64, String)>,
}

/// `is_typed`: types matter, and not names alone.
pub fn check(expression: &IdedExpr, variables: &[(&str, Type)], is_typed: bool) -> Checked {
    let mut walk = Walk {
        variables,
        is_typed,
        bound: Vec::new(),
        known: Known::default(),
        free: Vec::new(),
        faults: Vec::new(),
        literal_faults: Vec::new(),
        kinds: HashMap::new(),
        is_guessed: false,
        in_format: 0,
    };
    let gives = walk.look(expression);
    let gives = walk.known.resolve(&gives);
    let faults = if walk.faults.is_empty() { walk.literal_faults } else { walk.faults };
    Checked {
        free: walk.free,
        gives: (is_typed && !(walk.is_guessed && gives.has_dyn())).then_some(gives),
        kinds: walk.kinds,
        faults,
    }
}

/// The type that the parts of a list have so far.
#[derive(Default)]
struct Joined {
    found: Option<Type>,
    is_mixed: bool,
}

struct Walk<'a> {
    variables: &'a [(&'a str, Type)],
    is_typed: bool,
    bound: Vec<(&'a str, Type)>,
    known: Known,
    free: Vec<String>,
    faults: Vec<(u64, String)>,
    /// Told only if there are no others.
    literal_faults: Vec<(u64, String)>,
    kinds: HashMap<u64, Kind>,
    /// A function gives something that no signature tells.
    is_guessed: bool,
    /// Its arguments may differ in their types.
    in_format: usize,
}

impl<'a> Walk<'a> {
    fn undeclared(&mut self, part: u64, name: &str) -> Type {
        self.faults.push((part, format!("undeclared reference to '{name}' (in container '')")));
        Type::Dyn
    }

    fn mistyped(&mut self, part: u64, why: String) -> Type {
        if self.is_typed {
            self.faults.push((part, why));
        }
        Type::Dyn
    }

    fn guess(&mut self) -> Type {
        self.is_guessed = true;
        Type::Dyn
    }

    fn look(&mut self, expression: &'a IdedExpr) -> Type {
        let found = self.type_of(expression);
        if self.is_typed {
            // What was only guessed must not make an expression too costly.
            let kind = self.known.resolve(&found).kind();
            self.kinds.insert(expression.id, if self.is_guessed && kind == Kind::Other { Kind::Scalar } else { kind });
        }
        found
    }

    fn type_of(&mut self, expression: &'a IdedExpr) -> Type {
        let part = expression.id;
        match &expression.expr {
            Expr::Ident(name) => self.name(part, name.trim_start_matches('.')),
            Expr::Select(select) => {
                let operand = self.look(&select.operand);
                let field = self.field(part, &operand, &select.field);
                if select.test { Type::named("bool") } else { field }
            }
            Expr::Call(call) => self.call(part, call),
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::List(list) => self.list(list),
            Expr::Map(map) => {
                let (mut key, mut value) = (Joined::default(), Joined::default());
                for entry in &map.entries {
                    let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
                    self.join(&mut key, &entry.key, false);
                    self.join(&mut value, &entry.value, entry.optional);
                }
                let first = self.known.free(FREE_MAX);
                let parts = vec![key.found.unwrap_or(Type::Free(first)), value.found.unwrap_or(Type::Free(first + 1))];
                let map = self.known.resolve(&Type::with("map", parts));
                if map.is_smaller(&mut PARTS_MAX.clone()) { map } else { self.guess() }
            }
            Expr::Struct(object) => {
                for entry in &object.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        self.look(&field.value);
                    }
                }
                Type::Named(object.type_name.clone().into(), Vec::new())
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

    fn name(&mut self, part: u64, name: &str) -> Type {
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
        if is_known { self.guess() } else { self.undeclared(part, name) }
    }

    fn field(&mut self, part: u64, operand: &Type, name: &str) -> Type {
        match self.known.resolve(operand) {
            Type::Dyn | Type::Free(_) => Type::Dyn,
            Type::Object(object) => match object.fields.get(name).or_else(|| object.fields.get(&unescape(name)?)) {
                Some(field) => field.clone(),
                None => self.mistyped(part, format!("undefined field '{name}'")),
            },
            Type::Named(kind, parts) => match (kind.as_ref(), parts.as_slice()) {
                ("map", [_, value]) => value.clone(),
                ("optional_type", [inner]) => Type::with("optional_type", vec![self.field(part, inner, name)]),
                ("type", _) => self.guess(),
                ("kubernetes.authorization.Authorizer", _) if name == "requestResource" => {
                    Type::named("kubernetes.authorization.ResourceCheck")
                }
                _ => {
                    let operand = Type::Named(kind, parts);
                    self.mistyped(part, format!("type '{operand}' does not support field selection"))
                }
            },
        }
    }

    fn list(&mut self, list: &'a ListExpr) -> Type {
        let mut item = Joined::default();
        for (at, element) in list.elements.iter().enumerate() {
            self.join(&mut item, element, list.optional_indices.contains(&at));
        }
        let item = item.found.unwrap_or_else(|| Type::Free(self.known.free(1)));
        Type::with("list", vec![item])
    }

    /// One more part of a list or a map, all of which have one type.
    fn join(&mut self, all: &mut Joined, element: &'a IdedExpr, is_optional: bool) {
        let mut found = self.look(element);
        if is_optional {
            found = self.inner(&found);
        }
        let Some(known) = &all.found else {
            all.found = Some(found);
            return;
        };
        let is_same =
            self.known.fits(&found, known) && (self.is_guessed || (found == Type::Dyn) == (*known == Type::Dyn));
        if !is_same {
            if self.is_typed && self.in_format == 0 && !all.is_mixed {
                let (known, found) = (self.known.resolve(known), self.known.resolve(&found));
                self.literal_faults.push((element.id, format!("expected type '{known}' but found '{found}'")));
            }
            *all = Joined { found: Some(Type::Dyn), is_mixed: true };
        }
    }

    /// Keys and values, or places and items.
    fn range(&mut self, expression: &'a IdedExpr) -> (Type, Type) {
        let range = self.look(expression);
        match self.known.resolve(&range) {
            Type::Named(kind, parts) if kind == "list" => (Type::named("int"), parts[0].clone()),
            Type::Named(kind, parts) if kind == "map" => (parts[0].clone(), parts[1].clone()),
            Type::Dyn | Type::Free(_) => (Type::Dyn, Type::Dyn),
            other => {
                let why = format!(
                    "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                self.mistyped(expression.id, why);
                (Type::Dyn, Type::Dyn)
            }
        }
    }

    fn fold(&mut self, fold: &'a ComprehensionExpr) -> Type {
        let (key, value) = self.range(&fold.iter_range);
        let start = self.look(&fold.accu_init);
        let depth = self.bound.len();
        self.bound.push((&fold.accu_var, start.clone()));
        match &fold.iter_var2 {
            Some(second) => self.bound.extend([(fold.iter_var.as_str(), key), (second, value)]),
            None => {
                let range = if matches!(&key, Type::Named(kind, _) if kind == "int") { value } else { key };
                self.bound.push((&fold.iter_var, range));
            }
        }
        self.look(&fold.loop_cond);
        let step = self.look(&fold.loop_step);
        self.known.fits(&step, &start);
        let result = self.look(&fold.result);
        self.bound.truncate(depth);
        result
    }

    fn call(&mut self, part: u64, call: &'a CallExpr) -> Type {
        let name = call.func_name.as_str();
        let count = bound(name, call.args.len());
        // `cel.bind` may only be used where `cel` is declared.
        let is_unknown = name == "bind" && self.is_typed && !self.variables.iter().any(|(name, _)| *name == "cel");
        if count > 0 && !is_unknown {
            return self.binding(call, count);
        }
        if [operators::LOGICAL_AND, operators::LOGICAL_OR].contains(&name) {
            for argument in &call.args {
                let found = self.look(argument);
                if !self.known.fits(&found, &Type::named("bool")) {
                    let found = self.known.resolve(&found);
                    self.mistyped(argument.id, format!("expected type 'bool' but found '{found}'"));
                }
            }
            return Type::named("bool");
        }
        if let ("_?._", [operand, field]) = (name, call.args.as_slice())
            && let Some(field) = text(field)
        {
            let operand = self.look(operand);
            let found = self.field(part, &operand, field);
            let is_optional = matches!(&found, Type::Named(kind, _) if kind == "optional_type");
            return if is_optional { found } else { Type::with("optional_type", vec![found]) };
        }
        let qualified = call.target.as_ref().and_then(|target| self.qualified(target, name));
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let name = qualified.as_deref().unwrap_or(name);
        let mut takes: Vec<Type> = target.map(|target| self.look(target)).into_iter().collect();
        let is_format = usize::from(name == "format");
        self.in_format += is_format;
        for argument in &call.args {
            takes.push(self.look(argument));
        }
        self.in_format -= is_format;
        self.literal(name, call);
        self.apply(part, name, target.is_some(), &takes)
    }

    /// `lists.range`, if the function is called so and `lists` is no value.
    fn qualified(&self, target: &IdedExpr, name: &str) -> Option<String> {
        let Expr::Ident(space) = &target.expr else { return None };
        let is_value = self.bound.iter().any(|(bound, _)| bound == space)
            || self.variables.iter().any(|(variable, _)| variable == space);
        let whole = format!("{space}.{name}");
        (!is_value && (signatures::of(&whole).is_some() || functions::is_known(&whole))).then_some(whole)
    }

    /// A call whose first arguments name variables for the others.
    fn binding(&mut self, call: &'a CallExpr, count: usize) -> Type {
        let (name, mut body) = (call.func_name.as_str(), &call.args[count..]);
        let (key, value) = match (name, &call.target) {
            ("bind", _) => {
                let given = self.look(&body[0]);
                body = &body[1..];
                (Type::Dyn, given)
            }
            ("optMap" | "optFlatMap", Some(target)) => {
                let given = self.look(target);
                (Type::Dyn, self.inner(&given))
            }
            (_, Some(range)) => self.range(range),
            (_, None) => (Type::Dyn, Type::Dyn),
        };
        let depth = self.bound.len();
        for (name, found) in call.args[..count].iter().rev().zip([value.clone(), key.clone()]) {
            match &name.expr {
                Expr::Ident(name) => self.bound.push((name, found)),
                _ => self.faults.push((name.id, "argument must be a simple name".to_owned())),
            }
        }
        let last = body.iter().fold(Type::Dyn, |_, argument| self.look(argument));
        self.bound.truncate(depth);
        let gives = match name {
            "bind" | "optFlatMap" | "transformMapEntry" => last,
            "optMap" => Type::with("optional_type", vec![last]),
            "sortBy" => Type::with("list", vec![value]),
            "transformList" => Type::with("list", vec![last]),
            "transformMap" => Type::with("map", vec![key, last]),
            _ => Type::named("bool"),
        };
        let gives = self.known.resolve(&gives);
        if gives.is_smaller(&mut PARTS_MAX.clone()) { gives } else { self.guess() }
    }

    /// What an optional value has.
    fn inner(&self, optional: &Type) -> Type {
        match self.known.resolve(optional) {
            Type::Named(_, parts) if parts.len() == 1 => parts[0].clone(),
            _ => Type::Dyn,
        }
    }

    fn apply(&mut self, part: u64, name: &str, is_member: bool, takes: &[Type]) -> Type {
        let Some(signatures) = signatures::of(name) else {
            let is_known = functions::is_known(name) || is_member && !self.is_typed || name.starts_with('@');
            return if is_known { self.guess() } else { self.undeclared(part, name) };
        };
        let mut gives: Option<Type> = None;
        for signature in signatures {
            if signature.is_member != is_member || signature.takes.len() != takes.len() {
                continue;
            }
            let first = self.known.free(FREE_MAX);
            let wanted = signature.takes.iter().map(|wanted| wanted.moved(first));
            if self.known.all_fit(takes.iter().zip(wanted)) {
                let result = self.known.resolve(&signature.gives.moved(first));
                gives = Some(gives.filter(|known| *known != result).map_or(result, |_| Type::Dyn));
            }
        }
        if let Some(gives) = gives {
            return gives;
        }
        let takes: Vec<Type> = takes.iter().map(|found| self.known.resolve(found)).collect();
        let takes = match takes.as_slice() {
            [target, takes @ ..] if is_member => format!("{target}.({})", shown(takes)),
            takes => format!("({})", shown(takes)),
        };
        self.mistyped(part, format!("found no matching overload for '{name}' applied to '{takes}'"))
    }

    /// Literal texts that can never be read.
    fn literal(&mut self, name: &str, call: &CallExpr) {
        let Some((argument, text)) = call.args.last().and_then(|last| Some((last, text(last)?))) else { return };
        let arguments = match name {
            "duration" | "timestamp" => vec![Val::text(text)],
            "matches" => vec![Val::text(""), Val::text(text)],
            _ => return,
        };
        if self.is_typed && functions::call(name, &arguments, &Budget::default()).is_err() {
            self.literal_faults.push((argument.id, format!("invalid {name} argument")));
        }
    }
}

fn text(expression: &IdedExpr) -> Option<&str> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}
