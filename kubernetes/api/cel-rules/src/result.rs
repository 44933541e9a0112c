//! Static checks of an expression's result type.

use crate::budget::Budget;
use crate::error::ExpressionError;
use crate::program::Program;
use crate::types::Type;
use crate::value::Val;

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

    /// Reports the constructors of a constant expression whose type name does not match their field path.
    #[deprecated(note = "`Policy::evaluate_mutation` checks the type names in a mutation's value")]
    pub fn type_name_mismatch(&self) -> Option<String> {
        let budget = Budget::default();
        let variables: [(&str, Val<'_>); 0] = [];
        let value = self.eval(&variables, &budget).ok()?;
        value.charge_conversion(&budget).ok()?;
        value.type_name_mismatch()
    }

    #[deprecated(note = "`Policy::evaluate_mutation` checks the type names in a mutation's value")]
    #[allow(deprecated)]
    pub fn misnamed(&self) -> Option<String> {
        self.type_name_mismatch()
    }
}
