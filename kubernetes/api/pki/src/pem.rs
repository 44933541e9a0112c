//! PEM texts with several blocks, read as Go's `encoding/pem` reads them, so that the API server, the kubelet and
//! upstream's clients all see the same certificates.

use base64::{Engine, prelude::BASE64_STANDARD};

/// One block of a PEM text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block<'a> {
    /// The text after `BEGIN`, such as `CERTIFICATE`.
    pub label: &'a str,
    /// Whether `Name: value` lines precede the content.
    pub has_headers: bool,
    /// The decoded content.
    pub der: Vec<u8>,
}

/// Returns the blocks of a text. Text between them and malformed blocks are skipped.
pub fn blocks(text: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut open = None;
    let mut has_headers = false;
    let mut encoded = String::new();
    for line in text.lines().map(str::trim_ascii_end) {
        let marker = |word: &str| line.strip_prefix(word)?.strip_suffix("-----");
        if let Some(label) = marker("-----BEGIN ") {
            open = Some(label);
            has_headers = false;
            encoded.clear();
        } else if let Some(label) = marker("-----END ") {
            if open.take() == Some(label)
                && let Ok(der) = BASE64_STANDARD.decode(&encoded)
            {
                blocks.push(Block { label, has_headers, der });
            }
        } else if encoded.is_empty() && line.contains(':') {
            has_headers = true;
        } else {
            encoded.extend(line.split_ascii_whitespace());
        }
    }
    blocks
}

/// Writes one block, with a line end after it.
pub fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_between_other_text() {
        let first = encode("A", &[1; 100]);
        let second = encode("B", b"b");
        let texts = [
            format!("{first}{second}"),
            format!("subject: one\n{first}\n# two\n{}", second.trim_end()),
            format!("{first}{second}").replace('\n', " \r\n\r\n"),
            format!("-----BEGIN C-----\nAAAA\n{first}-----BEGIN C-----\n?\n-----END C-----\n{second}"),
            format!("{first}-----BEGIN C-----\nAAAA\n-----END D-----\n{second}"),
        ];
        for text in texts {
            let found: Vec<String> = blocks(&text).iter().map(|block| encode(block.label, &block.der)).collect();
            assert_eq!(found, [first.as_str(), second.as_str()], "{text}");
            assert!(blocks(&text).iter().all(|block| !block.has_headers), "{text}");
        }
    }

    #[test]
    fn headers_are_not_content() {
        let found = blocks("-----BEGIN A-----\nName: value\n\nYg==\n-----END A-----\n");
        assert_eq!(found, [Block { label: "A", has_headers: true, der: b"b".to_vec() }]);
    }
}
