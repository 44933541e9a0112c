//! Static checks of an expression's result type.

use crate::error::ExpressionError;
use crate::program::Program;
use crate::types::Type;

impl Program {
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
}
