//! Booleans and quoted strings as in Go's `strconv`.

use std::fmt::Write as _;

/// Accepts the same spellings as `ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Quotes a string like `Quote` and `%q`.
pub fn quote(text: &str) -> String {
    quote_bytes(text.as_bytes())
}

/// Like [`quote`]. Bytes that are not UTF-8 are escaped.
pub fn quote_bytes(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_escaped(&mut quoted, character);
        }
        for byte in chunk.invalid() {
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    }
    quoted.push('"');
    quoted
}

fn push_escaped(quoted: &mut String, character: char) {
    let code = u32::from(character);
    // Writing to a string cannot fail.
    let _ = match character {
        '"' | '\\' => write!(quoted, "\\{character}"),
        '\x07' => quoted.write_str("\\a"),
        '\x08' => quoted.write_str("\\b"),
        '\x0c' => quoted.write_str("\\f"),
        '\n' => quoted.write_str("\\n"),
        '\r' => quoted.write_str("\\r"),
        '\t' => quoted.write_str("\\t"),
        '\x0b' => quoted.write_str("\\v"),
        ' '..='~' => quoted.write_char(character),
        '\0'..='\x7f' => write!(quoted, "\\x{code:02x}"),
        // Rust leaves printable characters unescaped too, but a combining mark only after another character.
        _ if format!("a{character}").escape_debug().count() == 2 => quoted.write_char(character),
        '\u{80}'..='\u{ffff}' => write!(quoted, "\\u{code:04x}"),
        _ => write!(quoted, "\\U{code:08x}"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_escape_what_cannot_be_printed() {
        assert_eq!(quote_bytes(b"a\"\\\t\x01\x7f"), r#""a\"\\\t\x01\x7f""#);
        assert_eq!(quote_bytes(b"\xff\xc3"), r#""\xff\xc3""#);
        assert_eq!(quote("é世"), "\"é世\"");
        assert_eq!(quote("\u{85}"), r#""\u0085""#);
        assert_eq!(quote("a\"b\\\n\0é\u{200b}"), r#""a\"b\\\n\x00é\u200b""#);
    }

    #[test]
    fn booleans_have_gos_spellings() {
        assert_eq!(
            ["T", "True", "0", "tRUE", "yes", ""].map(parse_bool),
            [Some(true), Some(true), Some(false), None, None, None]
        );
    }

    #[test]
    fn combining_marks_are_printable_and_invisible_characters_are_not() {
        let marks = "\u{941}e\u{301} \u{2764}\u{fe0f}";
        assert_eq!(quote(&format!("{marks}\u{a0}\u{200d}")), format!("\"{marks}\\u00a0\\u200d\""));
    }
}
