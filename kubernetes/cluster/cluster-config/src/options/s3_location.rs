//! The value of `--backup-s3`.

use std::{fmt, str::FromStr};

/// `s3://bucket/prefix`.
#[derive(Debug, Clone)]
pub struct Location {
    pub bucket: String,
    /// Empty, or with a slash at the end.
    pub prefix: String,
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.strip_prefix("s3://").ok_or("as in s3://bucket/prefix")?.trim_end_matches('/').split('/');
        if !parts.clone().all(is_plain_name) {
            return Err("the bucket and the prefix may have letters, digits, '.', '_' and '-' between the slashes");
        }
        let bucket = parts.next().unwrap_or_default().to_owned();
        Ok(Self { bucket, prefix: parts.flat_map(|part| [part, "/"]).collect() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

/// Whether the text means the same as a file name, in a URL and in XML.
pub fn is_plain_name(name: &str) -> bool {
    !["", ".", ".."].contains(&name) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
