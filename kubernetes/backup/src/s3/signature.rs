//! S3 credentials, and AWS Signature Version 4.

use std::{collections::HashMap, path::Path};

use anyhow::{Context as _, ensure};
use cluster_config::yaml::read_text;
use http::{HeaderValue, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use time::OffsetDateTime;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone)]
pub struct Credentials {
    id: String,
    secret: String,
    session_token: Option<String>,
}

impl Credentials {
    /// From the file if there is one, else from the environment.
    pub fn read(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(file) = file else {
            let found = Self::from_settings(|name| std::env::var(name).ok());
            return found.context("S3 needs --backup-s3-credentials-file, or credentials in the environment");
        };
        let text = read_text(file).context("--backup-s3-credentials-file")?;
        Self::parse(&text).with_context(|| format!("--backup-s3-credentials-file {}", file.display()))
    }

    /// Reads AWS's credentials file, of which the only profile or `default` counts, or a file of variables.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (mut profiles, mut profile) = (HashMap::<&str, HashMap<String, &str>>::new(), "default");
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let Some(name) = line.strip_prefix('[') {
                profile = name.trim_end_matches(']').trim();
            } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
                let value = value.trim().trim_matches(['"', '\'']);
                profiles.entry(profile).or_default().insert(name.trim().to_ascii_uppercase(), value);
            }
        }
        ensure!(profiles.len() < 2 || profiles.contains_key("default"), "none of its profiles is [default]");
        let settings = profiles.get("default").or(profiles.values().next());
        Self::from_settings(|name| Some((*settings?.get(name)?).to_owned()))
    }

    fn from_settings(get: impl Fn(&str) -> Option<String>) -> anyhow::Result<Self> {
        let get =
            |name: &str| get(name).filter(|value| !value.is_empty()).with_context(|| format!("{name} is missing"));
        let (id, secret) = (get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?);
        Ok(Self { id, secret, session_token: get("AWS_SESSION_TOKEN").ok() })
    }

    /// Adds the signature's headers. The request's path and query must be in canonical form already.
    pub fn sign<B>(
        &self,
        request: &mut Request<B>,
        host: &str,
        region: &str,
        body_hash: &str,
        now: OffsetDateTime,
    ) -> anyhow::Result<()> {
        let time = schema::time::format(now).replace(['-', ':'], "");
        let mut headers = vec![("host", host), ("x-amz-content-sha256", body_hash), ("x-amz-date", &time)];
        headers.extend(self.session_token.as_deref().map(|token| ("x-amz-security-token", token)));
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let lines = headers.iter().map(|(name, value)| format!("{name}:{value}")).collect::<Vec<_>>().join("\n");
        let (method, path, query) = (request.method(), request.uri().path(), request.uri().query().unwrap_or_default());
        let canonical = format!("{method}\n{path}\n{query}\n{lines}\n\n{names}\n{body_hash}");
        let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
        let mac = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let signature = hex(&scope.split('/').chain([&*text]).fold(format!("AWS4{}", self.secret).into_bytes(), mac));
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={}/{scope},SignedHeaders={names},Signature={signature}", self.id);
        // The HTTP client adds the host.
        for (name, value) in headers.into_iter().skip(1).chain([("authorization", &*authorization)]) {
            let mut value = HeaderValue::from_str(value).context("the S3 credentials contain an invalid character")?;
            value.set_sensitive(true);
            request.headers_mut().insert(name, value);
        }
        Ok(())
    }
}

/// Escapes a value of a query.
pub fn encode(value: &str) -> String {
    utf8_percent_encode(value, ESCAPED).to_string()
}

pub fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The request and its signature are the example of a listing in S3's API reference.
    #[test]
    fn a_request_is_signed_as_in_amazons_example() {
        let file = "[other]\r\naws_access_key_id = wrong\r\n\r\n[default]\r\n# a comment\r\n\
                    aws_access_key_id = AKIAIOSFODNN7EXAMPLE\r\n\
                    export AWS_SECRET_ACCESS_KEY='wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY'\r\n";
        let mut request = Request::get("/?max-keys=2&prefix=J").body(()).unwrap();
        let (host, time) = ("examplebucket.s3.amazonaws.com", schema::time::parse("2013-05-24T00:00:00Z").unwrap());
        Credentials::parse(file).unwrap().sign(&mut request, host, "us-east-1", &sha256(b""), time).unwrap();
        let authorization = request.headers()["authorization"].to_str().unwrap();
        assert!(authorization.ends_with("34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"));
    }
}
