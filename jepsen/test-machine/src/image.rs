//! Builds container images from the host's static busybox, so that tests need no registry.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub const NAME: &str = "docker.io/library/busybox:test";
/// The sandbox image that the test machine's containerd is configured with.
pub const SANDBOX: &str = "docker.io/library/pause:test";
pub(crate) const SOCKET: &str = "/run/containerd/containerd.sock";

/// Imports the busybox image into containerd under these names. containerd may still be starting.
pub fn import(names: &[&str]) -> io::Result<()> {
    load(&busybox_archive(names)?)
}

/// The busybox image under these names, in the format of `docker save`.
pub fn busybox_archive(names: &[&str]) -> io::Result<Vec<u8>> {
    archive(names, busybox()?, &json!({"Cmd": ["sleep", "1000000"]}))
}

/// Like [`import`], but adds `program` at the path `place` as the entrypoint, along with its shared libraries.
pub fn import_program(program: &Path, place: &str, names: &[&str]) -> io::Result<()> {
    let mut layer = busybox()?;
    add(&mut layer, place, &fs::read(program)?)?;
    let linked = Command::new("ldd").arg(program).output()?.stdout;
    for library in String::from_utf8_lossy(&linked).split_whitespace().filter(|word| word.starts_with('/')) {
        add(&mut layer, library.trim_start_matches('/'), &fs::read(library)?)?;
    }
    load(&archive(names, layer, &json!({"Entrypoint": [format!("/{place}")]}))?)
}

fn busybox() -> io::Result<tar::Builder<Vec<u8>>> {
    let mut layer = tar::Builder::new(Vec::new());
    let program = fs::read("/bin/busybox")?;
    add(&mut layer, "bin/busybox", &program)?;
    for command in ["sh", "httpd", "wget", "nslookup", "sleep", "cat", "echo", "hostname", "true"] {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        layer.append_link(&mut header, format!("bin/{command}"), "busybox")?;
    }
    Ok(layer)
}

fn archive(names: &[&str], layer: tar::Builder<Vec<u8>>, settings: &Value) -> io::Result<Vec<u8>> {
    let layer = layer.into_inner()?;
    let digest = hex::encode(Sha256::digest(&layer));
    let architecture = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    let mut config = json!({
        "architecture": architecture, "os": "linux", "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    config["config"]["Env"] = json!(["PATH=/bin"]);
    let manifest = json!([{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]);
    let mut archive = tar::Builder::new(Vec::new());
    add(&mut archive, "config.json", config.to_string().as_bytes())?;
    add(&mut archive, "layer.tar", &layer)?;
    add(&mut archive, "manifest.json", manifest.to_string().as_bytes())?;
    archive.into_inner()
}

fn load(archive: &[u8]) -> io::Result<()> {
    wait_for_containerd(Path::new(SOCKET))?;
    let mut import = Command::new("ctr")
        .args(["-n", "k8s.io", "images", "import", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    import.stdin.take().expect("the stream is piped").write_all(archive)?;
    let status = import.wait()?;
    if status.success() { Ok(()) } else { Err(io::Error::other("ctr images import failed")) }
}

/// Unlike its predecessors, `ctr` 2.x fails at once if the socket does not exist yet.
pub(crate) fn wait_for_containerd(socket: &Path) -> io::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match UnixStream::connect(socket) {
            Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(50)),
            result => return result.map(drop),
        }
    }
}

fn add(archive: &mut tar::Builder<Vec<u8>>, path: &str, content: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_size(content.len() as u64);
    header.set_mode(0o755);
    archive.append_data(&mut header, path, content)
}
