//! Formats several errors as one message, like upstream's aggregate errors.

/// Deduplicates the messages, and brackets them if more than one remains.
pub fn texts(errors: &[String]) -> String {
    let mut texts: Vec<&str> = Vec::new();
    for error in errors {
        if !texts.contains(&error.as_str()) {
            texts.push(error);
        }
    }
    if let [text] = texts.as_slice() { (*text).to_owned() } else { format!("[{}]", texts.join(", ")) }
}
