//! Compile errors. Their messages match upstream's, because clients see them in validation errors.

/// The maximum length of an expression in code points, as upstream.
pub const CODE_POINTS_MAX: usize = 100_000;
/// The maximum nesting of brackets, and the maximum depth of operators, selections and member calls, as upstream.
pub const DEPTH_MAX: usize = 250;
/// The maximum depth of a syntax tree with its macros expanded. Dropping a tree recurses on any thread.
pub const TREE_DEPTH_MAX: usize = 1024;
/// The maximum number of errors that are reported for one expression, as upstream.
pub const ERRORS_MAX: usize = 100;

pub const UNEXPECTED_END: &str = "Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!', \
    'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    #[error("ERROR: <input>:1:0: {UNEXPECTED_END}")]
    Empty,
    #[error("ERROR: <input>:-1:0: expression code point size exceeds limit: size: {size}, limit {CODE_POINTS_MAX}")]
    TooLong { size: usize },
    #[error("ERROR: <input>:-1:0: expression recursion limit exceeded: {DEPTH_MAX}")]
    TooDeep,
    /// The parser's errors, each with its position and source line.
    #[error("{}", .0.join("\n"))]
    Syntax(Vec<String>),
    /// The type checker's errors, in the same format.
    #[error("{}", .0.join("\n"))]
    Check(Vec<String>),
    /// A constant is invalid, such as `int("x")`.
    #[error("program instantiation failed: {0}")]
    Constant(String),
    #[error("failed to start a thread for compilation: {0}")]
    Thread(String),
}

/// An expression is unusable for the field that holds it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    #[error("compilation failed: {0}")]
    Compile(#[from] CompileError),
    #[error("must evaluate to {expected} but got {found}")]
    ResultType { expected: String, found: String },
}
