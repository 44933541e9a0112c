//! No token leads out of its list.
#![no_main]

use schema::continuation::Token;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Some(token) = Token::decode(text) {
        assert!(!token.start.starts_with('/') && !token.start.split('/').any(|part| part == ".."));
        assert_eq!(Token::decode(&token.encode()), Some(token));
    }
});
