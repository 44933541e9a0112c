//! CRI-O's CNI directories. CRI does not report them, but CRI-O serves its configuration over HTTP on the same socket.

use std::{io, time::Duration};

use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
};
use tracing::warn;

use super::RuntimeSettings;

/// CRI-O's `runtime_name`.
pub const NAME: &str = "cri-o";
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_SIZE: u64 = 1 << 20;

/// A failure is only logged, because a proxy in front of CRI-O may pass on nothing but CRI.
pub async fn with_cni_directories(settings: RuntimeSettings, endpoint: &str) -> RuntimeSettings {
    let response = tokio::time::timeout(TIMEOUT, config(endpoint)).await.unwrap_or_else(|late| Err(late.into()));
    let read = response.and_then(|text| Ok((network(&text, "network_dir")?, network(&text, "plugin_dirs")?)));
    match read {
        Ok((conf_dir, cni_bin_dirs)) => RuntimeSettings { cni_conf_dir: Some(conf_dir), cni_bin_dirs, ..settings },
        Err(error) => {
            warn!(%error, "cannot read CRI-O's configuration; assuming the default CNI directories");
            settings
        }
    }
}

/// The whole response, with its headers. HTTP/1.0 has no chunks, and ends with the connection.
async fn config(endpoint: &str) -> io::Result<String> {
    let mut socket = UnixStream::connect(endpoint.trim_start_matches("unix://")).await?;
    socket.write_all(b"GET /config HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    socket.take(MAX_RESPONSE_SIZE).read_to_string(&mut response).await?;
    Ok(response)
}

/// A value of the table `crio.network`. CRI-O writes each on one line, and TOML's strings and lists are also JSON.
fn network<T: DeserializeOwned>(config: &str, key: &str) -> io::Result<T> {
    let mut lines = config.lines().map(str::trim).skip_while(|line| *line != "[crio.network]");
    let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
    Ok(serde_json::from_str(value.ok_or_else(|| io::Error::other(format!("it has no {key}")))?)?)
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    async fn read(response: &'static str) -> RuntimeSettings {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("crio.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            let mut client = listener.accept().await.unwrap().0;
            let mut request = [0; 24];
            client.read_exact(&mut request).await.unwrap();
            assert_eq!(&request, b"GET /config HTTP/1.0\r\n\r\n");
            client.write_all(response.as_bytes()).await.unwrap();
        });
        let settings = RuntimeSettings { systemd_cgroups: Some(true), ..RuntimeSettings::default() };
        with_cni_directories(settings, &format!("unix://{}", socket.display())).await
    }

    #[tokio::test]
    async fn the_cni_directories_come_from_the_configuration() {
        let response = r#"HTTP/1.0 200 OK

[crio]
  root = "/var/lib/containers/storage"
  [crio.network]
    cni_default_network = ""
    network_dir = "/etc/crio/net.d/"
    plugin_dirs = ["/opt/cni/bin/", "/usr/lib/cni"]
"#;
        let expected = RuntimeSettings {
            cni_conf_dir: Some("/etc/crio/net.d".into()),
            cni_bin_dirs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            systemd_cgroups: Some(true),
        };
        assert_eq!(read(response).await, expected);
        let unknown = RuntimeSettings { systemd_cgroups: Some(true), ..RuntimeSettings::default() };
        assert_eq!(read("HTTP/1.0 404 Not Found\r\n\r\n").await, unknown);
    }
}
