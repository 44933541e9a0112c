//! The static token file (`--token-auth-file`): one `token,name,uid,"group,group"` per line.

use std::{collections::HashMap, sync::Arc};

use super::{authenticated, error::ConfigError};
use crate::api::User;

/// Parses the file. If a token appears twice, the last line wins.
pub fn parse(text: &str) -> Result<HashMap<String, Arc<User>>, ConfigError> {
    let mut users: HashMap<String, Arc<User>> = HashMap::new();
    for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim().is_empty()) {
        let fields = fields(line);
        let [token, name, uid, rest @ ..] = fields.as_slice() else {
            return Err(ConfigError::TokenFileColumns { found: fields.len() });
        };
        if token.is_empty() {
            continue;
        }
        let groups = rest.first().map(|groups| groups.split(',').map(str::to_owned).collect()).unwrap_or_default();
        let user = User { name: name.clone(), uid: uid.clone(), groups, ..User::default() };
        users.insert(token.clone(), Arc::new(authenticated(user)));
    }
    Ok(users)
}

/// Splits a CSV line. Inside quotes, a comma is literal and a quote is doubled.
fn fields(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut is_quoted = false;
    let mut chars = line.chars().peekable();
    while let Some(character) = chars.next() {
        let field = fields.last_mut().expect("the list starts with one field");
        match character {
            '"' if is_quoted && chars.peek() == Some(&'"') => field.extend(chars.next()),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(String::new()),
            _ => field.push(character),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_gives_a_user_and_groups() {
        let users = parse("\u{feff}secret,alice,7,\"a,b\"\r\nother,bob,8\n\n").unwrap();
        let alice = &users["secret"];
        assert_eq!((alice.name.as_str(), alice.uid.as_str()), ("alice", "7"));
        assert_eq!(alice.groups, ["a", "b", "system:authenticated"]);
        assert_eq!(users["other"].groups, ["system:authenticated"]);
        assert!(parse("secret,alice").unwrap_err().to_string().ends_with("found 2"));
    }
}
