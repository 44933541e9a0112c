//! Maps the claims of a JWT to a user, and applies the claim and user validation rules.

use cel_rules::{Budget, ExpressionError, Failure, Program, Type, Val};
use schema::ObjectExt;
use serde_json::{Value, json};

use super::configuration::{JwtAuthenticator, Mapping, Rule};
use crate::api::User;

/// The CEL variable of claim expressions.
pub const CLAIMS: &str = "claims";
pub const USER: &str = "user";
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// Why claims cannot be mapped to a user.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error(transparent)]
    Compile(#[from] ExpressionError),
    #[error("claimMappings.username: claim or expression is required")]
    NoUsernameMapping,
    #[error("oidc: error evaluating {what}: {source}")]
    Eval { what: &'static str, source: ValueError },
    #[error("oidc: parse {what} {claim:?}: {source}")]
    Parse { what: &'static str, claim: String, source: ValueError },
    #[error("oidc: parse claim {claim}: {source}")]
    ParseRequired { claim: String, source: ValueError },
    #[error("oidc: required claim {claim} not present in ID token")]
    RequiredAbsent { claim: String },
    #[error("oidc: required claim {claim} value does not match. Got = {found}, want = {wanted}")]
    RequiredMismatch { claim: String, found: String, wanted: String },
    #[error("oidc: empty username via CEL expression is not allowed")]
    EmptyUsername,
    #[error("oidc: email not verified")]
    EmailNotVerified,
}

/// Why a claim or an expression gives no usable value.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error(transparent)]
    Eval(Failure),
    #[error("validation expression '{expression}' failed: {message}")]
    RuleFailed { expression: String, message: String },
    #[error("validation expression must return a boolean")]
    NotBoolean,
    #[error("{attribute} claim expression must return a string")]
    NotString { attribute: &'static str },
    #[error("expression must return a string or a list of strings")]
    NotStrings,
    #[error("claim not present")]
    Absent,
    #[error("json: cannot unmarshal into Go value of type string")]
    ClaimNotString,
}

/// Compiles a CEL expression. `types` lists the allowed result types; if it is empty, any type is allowed.
pub fn compile(expression: &str, variable: &str, types: &[&str]) -> Result<Program, ExpressionError> {
    let user =
        [("username", "string"), ("uid", "string"), ("groups", "list<string>"), ("extra", "map<string,list<string>>")];
    let kind = if variable == USER { Type::plain("kubernetes.UserInfo", &user) } else { Type::read("map<string,dyn>") };
    let program = Program::compile_typed(expression, &[(variable, kind)])?;
    if types.is_empty() { Ok(program) } else { program.require_type(types) }
}

/// The source of a user attribute: a claim with a prefix, or a CEL expression.
enum ClaimSource {
    Claim { name: String, prefix: String },
    Expression(Program),
}

struct CompiledRule {
    program: Program,
    rule: Rule,
}

/// The compiled claim mappings and validation rules of one issuer.
pub struct Claims {
    username: ClaimSource,
    groups: Option<ClaimSource>,
    uid: Option<ClaimSource>,
    extra: Vec<(String, Program)>,
    required: Vec<(String, String)>,
    claim_rules: Vec<CompiledRule>,
    user_rules: Vec<CompiledRule>,
}

fn source(mapping: &Mapping) -> Result<Option<ClaimSource>, ExpressionError> {
    match (mapping.claim.as_str(), mapping.expression.as_str()) {
        ("", "") => Ok(None),
        ("", expression) => compile(expression, CLAIMS, &[]).map(|program| Some(ClaimSource::Expression(program))),
        (claim, _) => {
            let prefix = mapping.prefix.clone().unwrap_or_default();
            Ok(Some(ClaimSource::Claim { name: claim.to_owned(), prefix }))
        }
    }
}

fn compile_rules(rules: &[Rule], variable: &str) -> Result<Vec<CompiledRule>, ExpressionError> {
    let rules = rules.iter().filter(|rule| !rule.expression.is_empty());
    rules
        .map(|rule| Ok(CompiledRule { program: compile(&rule.expression, variable, &["bool"])?, rule: rule.clone() }))
        .collect()
}

fn eval(program: &Program, variable: &str, value: &Value) -> Result<Value, ValueError> {
    let value = program.eval(&[(variable, Val::of(value, None))], &Budget::default());
    value.map(|value| value.to_json()).map_err(ValueError::Eval)
}

fn validate(rules: &[CompiledRule], variable: &str, value: &Value) -> Result<(), ValueError> {
    for CompiledRule { program, rule } in rules {
        match eval(program, variable, value)? {
            Value::Bool(true) => {}
            Value::Bool(false) => {
                return Err(ValueError::RuleFailed {
                    expression: rule.expression.clone(),
                    message: rule.message.clone(),
                });
            }
            _ => return Err(ValueError::NotBoolean),
        }
    }
    Ok(())
}

/// Converts a string or a list of strings to a list, dropping empty strings.
fn strings(value: Value) -> Result<Vec<String>, ValueError> {
    let all = match value {
        Value::Null => Vec::new(),
        Value::Array(all) => all,
        one => vec![one],
    };
    let strings = all.into_iter().map(|one| match one {
        Value::String(text) => Ok(text),
        _ => Err(ValueError::NotStrings),
    });
    Ok(strings.collect::<Result<Vec<String>, _>>()?.into_iter().filter(|text| !text.is_empty()).collect())
}

fn string_claim(claims: &Value, name: &str) -> Result<String, ValueError> {
    match claims.get(name) {
        None => Err(ValueError::Absent),
        Some(Value::String(text)) => Ok(text.clone()),
        Some(Value::Null) => Ok(String::new()),
        Some(_) => Err(ValueError::ClaimNotString),
    }
}

impl Claims {
    pub fn new(entry: &JwtAuthenticator) -> Result<Claims, ClaimError> {
        let mappings = &entry.claim_mappings;
        let extra = mappings.extra.iter();
        let extra = extra.map(|extra| Ok((extra.key.clone(), compile(&extra.value_expression, CLAIMS, &[])?)));
        let required = entry.claim_validation_rules.iter().filter(|rule| !rule.claim.is_empty());
        Ok(Claims {
            username: source(&mappings.username)?.ok_or(ClaimError::NoUsernameMapping)?,
            groups: source(&mappings.groups)?,
            uid: source(&mappings.uid)?,
            extra: extra.collect::<Result<_, ExpressionError>>()?,
            required: required.map(|rule| (rule.claim.clone(), rule.required_value.clone())).collect(),
            claim_rules: compile_rules(&entry.claim_validation_rules, CLAIMS)?,
            user_rules: compile_rules(&entry.user_validation_rules, USER)?,
        })
    }

    pub fn user(&self, claims: &Value) -> Result<User, ClaimError> {
        let mut user =
            User { name: self.name(claims)?, groups: self.groups(claims)?, uid: self.uid(claims)?, ..User::default() };
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, program) in &self.extra {
            let failed = |source| ClaimError::Eval { what: "extra claim expression", source };
            let values = eval(program, CLAIMS, claims).and_then(strings).map_err(failed)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        for (claim, wanted) in &self.required {
            if claims.get(claim).is_none() {
                return Err(ClaimError::RequiredAbsent { claim: claim.clone() });
            }
            let found = string_claim(claims, claim)
                .map_err(|source| ClaimError::ParseRequired { claim: claim.clone(), source })?;
            if found != *wanted {
                return Err(ClaimError::RequiredMismatch { claim: claim.clone(), found, wanted: wanted.clone() });
            }
        }
        let failed = |what, source| ClaimError::Eval { what, source };
        validate(&self.claim_rules, CLAIMS, claims).map_err(|why| failed("claim validation expression", why))?;
        if !self.user_rules.is_empty() {
            let user_info = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
            validate(&self.user_rules, USER, &user_info).map_err(|why| failed("user info validation rule", why))?;
        }
        Ok(user)
    }

    fn name(&self, claims: &Value) -> Result<String, ClaimError> {
        let (name, prefix) = match &self.username {
            ClaimSource::Claim { name, prefix } => (name, prefix),
            ClaimSource::Expression(program) => {
                let failed = |source| ClaimError::Eval { what: "username claim expression", source };
                return match eval(program, CLAIMS, claims).map_err(failed)? {
                    Value::String(name) if name.is_empty() => Err(ClaimError::EmptyUsername),
                    Value::String(name) => Ok(name),
                    _ => Err(failed(ValueError::NotString { attribute: "username" })),
                };
            }
        };
        let found = string_claim(claims, name).map_err(|source| ClaimError::Parse {
            what: "username claims",
            claim: name.clone(),
            source,
        })?;
        // With an unverified email address, a user could claim another user's identity.
        if name == "email" && claims.get("email_verified").is_some_and(|verified| *verified != true) {
            return Err(ClaimError::EmailNotVerified);
        }
        Ok(format!("{prefix}{found}"))
    }

    fn groups(&self, claims: &Value) -> Result<Vec<String>, ClaimError> {
        match &self.groups {
            None => Ok(Vec::new()),
            Some(ClaimSource::Expression(program)) => eval(program, CLAIMS, claims)
                .and_then(strings)
                .map_err(|source| ClaimError::Eval { what: "group claim expression", source }),
            Some(ClaimSource::Claim { name, prefix }) => {
                let claim = &claims[name];
                let all = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
                if !claim.is_null() && !all.iter().all(Value::is_string) {
                    let source = ValueError::ClaimNotString;
                    return Err(ClaimError::Parse { what: "groups claim", claim: name.clone(), source });
                }
                Ok(all.iter().filter_map(Value::as_str).map(|group| format!("{prefix}{group}")).collect())
            }
        }
    }

    fn uid(&self, claims: &Value) -> Result<String, ClaimError> {
        match &self.uid {
            None => Ok(String::new()),
            Some(ClaimSource::Claim { name, .. }) => string_claim(claims, name).map_err(|source| ClaimError::Parse {
                what: "uid claim",
                claim: name.clone(),
                source,
            }),
            Some(ClaimSource::Expression(program)) => {
                let failed = |source| ClaimError::Eval { what: "uid claim expression", source };
                match eval(program, CLAIMS, claims).map_err(failed)? {
                    Value::String(uid) => Ok(uid),
                    _ => Err(failed(ValueError::NotString { attribute: "uid" })),
                }
            }
        }
    }
}

/// Returns the `iss` claim, with Google's scheme-less issuer normalized to its URL.
pub fn issuer(claims: &Value) -> &str {
    match claims.text("/iss") {
        "accounts.google.com" => "https://accounts.google.com",
        url => url,
    }
}
