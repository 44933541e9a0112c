//! The image of pod sandboxes. It is built into the binary, so that pods can start without access to a registry.

use std::{io, process::Stdio};

use anyhow::Context as _;
use cluster_config::options::CONTAINERD_SOCKET;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::{io::AsyncWriteExt as _, process::Command};
use tokio_util::sync::CancellationToken;

use super::hosts;

const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));
/// The containerd namespace that the CRI plugin uses.
const NAMESPACE: &str = "k8s.io";

/// Imports the image under the name that containerd is configured with, unless an image of that name exists.
///
/// `stop` ends only the wait for containerd. An import that has begun is finished, so that the next start has the image.
pub async fn ensure(stop: &CancellationToken) -> anyhow::Result<()> {
    // The configuration has the name only once the CRI plugin is enabled.
    let endpoint = format!("unix://{CONTAINERD_SOCKET}");
    let Some(settings) = stop.run_until_cancelled(kubelet::runtime_settings(&endpoint)).await else { return Ok(()) };
    settings?;
    let config = tokio::task::spawn_blocking(hosts::dump).await??;
    let Some(name) = sandbox_image(&config) else { return Ok(()) };
    import(name).await.with_context(|| format!("{name} is not imported, so containerd must pull it"))
}

async fn import(name: &str) -> io::Result<()> {
    let existing = output(ctr().args(["images", "ls", "-q", &format!("name=={name}")])).await?;
    if !existing.trim().is_empty() {
        return Ok(());
    }
    let mut import = ctr()
        .args(["images", "import", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = import.stdin.take() {
        input.write_all(&archive(name)?).await?;
    }
    let output = import.wait_with_output().await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    tracing::debug!(image = name, "imported the pause image");
    Ok(())
}

fn ctr() -> Command {
    let mut ctr = Command::new("ctr");
    ctr.args(["--namespace", NAMESPACE]);
    ctr
}

async fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output().await?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Finds the image's name: `sandbox_image = "…"` in containerd 1, `sandbox = '…'` in containerd 2.
fn sandbox_image(config: &str) -> Option<&str> {
    config.lines().find_map(|line| {
        let (key, value) = line.split_once('=')?;
        let value = value.trim().trim_matches(['"', '\'']);
        (["sandbox_image", "sandbox"].contains(&key.trim()) && !value.is_empty()).then_some(value)
    })
}

/// Builds an image that contains only the pause program, in the format of `docker save`.
fn archive(name: &str) -> io::Result<Vec<u8>> {
    let mut layer = tar::Builder::new(Vec::new());
    add(&mut layer, "pause", PROGRAM, 0o755)?;
    let layer = layer.into_inner()?;
    let digest = hex::encode(Sha256::digest(&layer));
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": {"Entrypoint": ["/pause"], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    let mut archive = tar::Builder::new(Vec::new());
    add(&mut archive, "config.json", config.to_string().as_bytes(), 0o644)?;
    add(&mut archive, "layer.tar", &layer, 0o644)?;
    add(&mut archive, "manifest.json", manifest.to_string().as_bytes(), 0o644)?;
    archive.into_inner()
}

fn add(archive: &mut tar::Builder<Vec<u8>>, path: &str, content: &[u8], mode: u32) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    archive.append_data(&mut header, path, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_configurations_are_read() {
        assert_eq!(sandbox_image("  [a]\n    sandbox_image = \"k8s/pause:3.6\"\n"), Some("k8s/pause:3.6"));
        assert_eq!(sandbox_image("pinned\n  sandbox = 'k8s/pause:3.10'\n"), Some("k8s/pause:3.10"));
        assert_eq!(sandbox_image("sandbox_mode = \"shim\"\nsandboxer = 'x'"), None);
    }
}
