//! Runs a plugin: it reads a `CredentialProviderRequest` and prints a `CredentialProviderResponse`.

use std::{collections::BTreeMap, io, path::Path, process::Stdio};

use serde::Deserialize;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::Command,
};
use tracing::warn;

use super::{Error, Logins};
use crate::options::credential_providers::Provider;

/// The bytes that are kept of the standard output and of the standard error.
const MAX_RESPONSE: u64 = 1 << 20;
const MAX_MESSAGE: u64 = 4096;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Response {
    kind: String,
    api_version: String,
    pub cache_key_type: CacheKeyType,
    pub cache_duration: Option<String>,
    pub auth: Option<Logins>,
}

#[derive(Clone, Copy, Deserialize)]
pub enum CacheKeyType {
    Image,
    Registry,
    Global,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Login {
    pub username: String,
    pub password: String,
}

/// The plugin is killed if the future is dropped.
pub async fn run(
    program: &Path,
    config: &Provider,
    image: &str,
    token: Option<&str>,
    annotations: &BTreeMap<String, String>,
) -> Result<Response, Error> {
    let mut request = json!({"kind": "CredentialProviderRequest", "apiVersion": config.api_version, "image": image});
    if let Some(token) = token {
        request["serviceAccountToken"] = token.into();
        request["serviceAccountAnnotations"] = json!(annotations);
    }
    let mut child = Command::new(program)
        .args(config.args.iter().flatten())
        .envs(config.env.iter().flatten().map(|variable| (&variable.name, &variable.value)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let input = child.stdin.take();
    let output = child.stdout.take();
    let errors = child.stderr.take();
    let write = async move {
        if let Some(mut input) = input {
            // A plugin may respond without reading its request.
            let _ = input.write_all(format!("{request}\n").as_bytes()).await;
        }
    };
    let ((), output, errors) = tokio::join!(write, read(output, MAX_RESPONSE), read(errors, MAX_MESSAGE));
    let status = child.wait().await?;
    if !status.success() {
        let message = String::from_utf8_lossy(&errors?).into_owned();
        warn!(plugin = config.name, image, %status, stderr = ?message.trim(), "a credential provider failed");
        return Err(Error::Failed(status));
    }
    // The parser's own message may quote a password.
    let response: Response = serde_json::from_slice(&output?)
        .map_err(|_| Error::Response("not the JSON of a CredentialProviderResponse with a cacheKeyType"))?;
    if response.kind != "CredentialProviderResponse" || response.api_version != config.api_version {
        return Err(Error::Response("its kind or apiVersion does not match the configuration"));
    }
    Ok(response)
}

/// Reads to the end, and returns the first `limit` bytes.
async fn read(pipe: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<Vec<u8>> {
    let mut pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut bytes = Vec::new();
    (&mut pipe).take(limit).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(bytes)
}
