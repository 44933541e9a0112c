//! Static checks of an expression's result type.

use cel::common::ast::{EntryExpr, Expr, IdedExpr, operators};

use crate::error::ExpressionError;
use crate::program::Program;
use crate::types::Type;

impl Program {
    #[deprecated(note = "use `Program::require_type`")]
    pub fn gives(self, types: &[&str]) -> Result<Program, String> {
        self.require_type(types).map_err(|error| error.to_string())
    }

    /// Fails if the result type is known and is not one of `types`.
    pub fn require_type(self, types: &[&str]) -> Result<Program, ExpressionError> {
        let found = self.result_type.as_ref().map(Type::name);
        let Some(found) = found.filter(|found| !types.contains(&found.as_str())) else { return Ok(self) };
        let expected = match types {
            [one] => (*one).to_owned(),
            _ => format!("one of [{}]", types.join(" ")),
        };
        Err(ExpressionError::ResultType { expected, found })
    }

    /// Reports object constructors whose type name does not match their field path, such as `Object.spec` for `spec`.
    pub fn type_name_mismatch(&self) -> Option<String> {
        let mut found = Vec::new();
        match &self.expression.expr {
            Expr::List(list) => list.elements.iter().for_each(|item| operation(item, &mut found)),
            _ => check(&self.expression, "Object", &mut found),
        }
        (!found.is_empty()).then(|| format!("type mismatch: {}", found.join("\n")))
    }

    #[deprecated(note = "use `Program::type_name_mismatch`")]
    pub fn misnamed(&self) -> Option<String> {
        self.type_name_mismatch()
    }
}

/// Checks a JSON patch operation. Its value may be any part of an object, so its own type name is the root.
fn operation(item: &IdedExpr, found: &mut Vec<String>) {
    let Expr::Struct(operation) = &item.expr else { return };
    for entry in &operation.entries {
        if let EntryExpr::StructField(field) = &entry.expr
            && field.field == "value"
            && let Expr::Struct(object) = &field.value.expr
        {
            check(&field.value, &object.type_name, found);
        }
    }
}

fn check(expression: &IdedExpr, path: &str, found: &mut Vec<String>) {
    match &expression.expr {
        Expr::Struct(object) => {
            if object.type_name != path {
                found.push(format!(
                    "unexpected type name {:?}, expected {path:?}, which matches field name path from root Object type",
                    object.type_name
                ));
            }
            for entry in &object.entries {
                if let EntryExpr::StructField(field) = &entry.expr {
                    check(&field.value, &format!("{path}.{}", field.field), found);
                }
            }
        }
        Expr::List(list) => list.elements.iter().for_each(|item| check(item, path, found)),
        Expr::Map(map) => {
            for entry in &map.entries {
                if let EntryExpr::MapEntry(entry) = &entry.expr {
                    check(&entry.value, path, found);
                }
            }
        }
        Expr::Call(call) if call.func_name == operators::CONDITIONAL => {
            call.args.iter().skip(1).for_each(|argument| check(argument, path, found));
        }
        _ => {}
    }
}
