//! Flags that name the server's certificates and the authorities that it trusts. Their files may change while it runs.

use std::time::Duration;

use anyhow::Context as _;
use apiserver::{Config, FrontProxy, Handle, Identity};
use flags::{Flag, Flags};

use crate::stock::{file, identity};

pub const FLAGS: &[Flag] = &[
    Flag::value("client-ca-file"),
    Flag::value("kubelet-certificate-authority"),
    Flag::value("kubelet-client-certificate"),
    Flag::value("kubelet-client-key"),
    Flag::value("proxy-client-cert-file"),
    Flag::value("proxy-client-key-file"),
    Flag::list("requestheader-allowed-names"),
    Flag::value("requestheader-client-ca-file"),
    Flag::list("requestheader-extra-headers-prefix"),
    Flag::list("requestheader-group-headers"),
    Flag::list("requestheader-uid-headers"),
    Flag::list("requestheader-username-headers"),
    Flag::value("tls-cert-file"),
    Flag::value("tls-private-key-file"),
    Flag::repeated("tls-sni-cert-key"),
];

const READ_EVERY: Duration = Duration::from_secs(10);

pub fn fill(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.serving = identity(flags, "tls-cert-file", "tls-private-key-file")?.or(config.serving.take());
    let named = flags
        .list("tls-sni-cert-key")
        .iter()
        .map(|text| named(text).with_context(|| format!("--tls-sni-cert-key {text}")));
    config.serving_by_name = named.collect::<Result<_, _>>()?;
    config.client_ca = file(flags, "client-ca-file")?;
    config.kubelet_client = identity(flags, "kubelet-client-certificate", "kubelet-client-key")?;
    config.kubelet_ca = file(flags, "kubelet-certificate-authority")?;
    config.proxy_client = identity(flags, "proxy-client-cert-file", "proxy-client-key-file")?;
    config.front_proxy = file(flags, "requestheader-client-ca-file")?.map(|ca| FrontProxy {
        ca,
        allowed_names: flags.list("requestheader-allowed-names").to_vec(),
        user_headers: flags.list("requestheader-username-headers").to_vec(),
        uid_headers: flags.list("requestheader-uid-headers").to_vec(),
        group_headers: flags.list("requestheader-group-headers").to_vec(),
        extra_prefixes: flags.list("requestheader-extra-headers-prefix").to_vec(),
    });
    Ok(())
}

fn named(text: &str) -> anyhow::Result<(Identity, Vec<String>)> {
    let (files, names) = text.split_once(':').unwrap_or((text, ""));
    let (certificate, key) = files.split_once(',').context("it is not of the form CERTIFICATE,KEY[:NAME,NAME]")?;
    let identity = Identity { certificates: std::fs::read(certificate.trim())?, key: std::fs::read(key.trim())? };
    Ok((identity, names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()))
}

/// Never ends.
pub async fn follow(flags: &Flags, mut config: Config, server: &Handle) {
    let mut told = None;
    loop {
        // A file that a volume replaces is another one afterwards: there is nothing to be told by.
        tokio::time::sleep(READ_EVERY).await;
        let fault = renew(flags, &mut config, server).await.err().map(|error| format!("{error:#}"));
        if fault.is_some() && fault != told {
            tracing::warn!(why = fault, "certificates have changed, and those before stay");
        }
        told = fault;
    }
}

async fn renew(flags: &Flags, old: &mut Config, server: &Handle) -> anyhow::Result<()> {
    let mut new = old.clone();
    fill(flags, &mut new)?;
    let [before, now] = [&*old, &new].map(|of| {
        let shown = (&of.serving, &of.serving_by_name, &of.kubelet_client, &of.proxy_client);
        (shown, &of.client_ca, &of.front_proxy, &of.kubelet_ca)
    });
    if before != now {
        server.renew(&new).await?;
        tracing::info!("certificates have changed");
        *old = new;
    }
    Ok(())
}
