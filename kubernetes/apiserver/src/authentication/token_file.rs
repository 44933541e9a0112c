//! Tokens of a file: `token,name,uid,"group,group"`, one a line.

use std::{collections::HashMap, sync::Arc};

use super::authenticated;
use crate::User;

/// Reads the file. The last of equal tokens counts.
pub fn parse(text: &str) -> Result<HashMap<String, Arc<User>>, String> {
    let mut users: HashMap<String, Arc<User>> = HashMap::new();
    for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim().is_empty()) {
        let fields = fields(line);
        let [token, name, uid, rest @ ..] = fields.as_slice() else {
            let found = fields.len();
            return Err(format!(
                "the token file must have at least 3 columns (token, user name, user uid), found {found}"
            ));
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

/// The fields of a line of comma-separated values. In quotes a comma is text, and a quote is written twice.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut is_quoted) = (vec![String::new()], false);
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        let field = fields.last_mut().expect("there is one from the start");
        match letter {
            '"' if is_quoted && letters.peek() == Some(&'"') => field.extend(letters.next()),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(String::new()),
            _ => field.push(letter),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_user_and_groups() {
        let users = parse("\u{feff}secret,alice,7,\"a,b\"\r\nother,bob,8\n\n").unwrap();
        let alice = &users["secret"];
        assert_eq!((alice.name.as_str(), alice.uid.as_str()), ("alice", "7"));
        assert_eq!(alice.groups, ["a", "b", "system:authenticated"]);
        assert_eq!(users["other"].groups, ["system:authenticated"]);
        assert!(parse("secret,alice").unwrap_err().ends_with("found 2"));
    }
}
