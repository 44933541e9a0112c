//! Continue tokens for paginated lists. A kube-apiserver on the same store accepts them too.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};

/// The position at which a list continues. It is opaque to clients.
#[derive(Debug, PartialEq)]
pub struct Token {
    /// The revision to read at, or -1 for the latest.
    pub revision: i64,
    /// The first key to return, relative to the list's prefix.
    pub start: String,
    /// The number of keys that remain at that revision, so that the store need not count them again.
    pub remaining: Option<i64>,
}

impl Token {
    pub fn encode(&self) -> String {
        let mut token = json!({"v": "meta.k8s.io/v1", "rv": self.revision, "start": self.start});
        if let Some(remaining) = self.remaining {
            token["remaining"] = remaining.into();
        }
        URL_SAFE_NO_PAD.encode(token.to_string())
    }

    pub fn decode(token: &str) -> Option<Token> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let token: Value = serde_json::from_slice(&bytes).ok()?;
        let revision = token["rv"].as_i64()?;
        let start = token["start"].as_str()?;
        let is_inside = !start.is_empty() && !start.split('/').any(|part| matches!(part, "" | "." | ".."));
        (token["v"] == "meta.k8s.io/v1" && revision != 0 && is_inside).then(|| Token {
            revision,
            start: start.to_owned(),
            remaining: token["remaining"].as_i64().filter(|_| revision > 0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip() {
        let place = Token { revision: 7, start: "default/a\0".to_owned(), remaining: Some(3) };
        assert_eq!(Token::decode(&place.encode()).unwrap(), place);
        for start in ["", "../secrets/", "a//b"] {
            assert!(Token::decode(&Token { revision: 7, start: start.to_owned(), remaining: None }.encode()).is_none());
        }
        assert_eq!(Token::decode("!"), None);
    }

    proptest::proptest! {
        #[test]
        fn no_token_escapes_the_list_prefix(garbage: String, revision: i64, start in "[a./\\x00]{0,8}") {
            for token in [URL_SAFE_NO_PAD.encode(&garbage), garbage, Token { revision, start, remaining: None }.encode()] {
                if let Some(place) = Token::decode(&token) {
                    assert!(!format!("/{}/", place.start).contains("/../") && !place.start.starts_with('/'));
                }
            }
        }
    }
}
