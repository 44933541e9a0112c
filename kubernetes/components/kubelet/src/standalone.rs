//! A kubelet in a process of its own, which gets its credentials through TLS bootstrapping.

#![allow(clippy::disallowed_methods, reason = "runs when the kubelet starts")]

use std::{path::Path, sync::atomic::AtomicBool};

use api_client::{Client, Kubeconfig};
use futures::future::BoxFuture;
use host::tree::at;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{
    Embedding, Error, Options,
    certificate::{self, Purpose},
    run::supervise,
};

/// Connects and runs the node until `stop`. A renewed certificate takes effect through a restart of the kubelet's
/// tasks, which does not affect the pods.
pub fn run_alone(options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    let work = async move {
        let embedding = Embedding::default();
        let registered = AtomicBool::new(false);
        loop {
            let client = connect(&options).await?;
            tokio::select! {
                ended = supervise(&client, &options, &embedding, &registered) => return ended,
                () = renewed(&client, &options) => {}
            }
        }
    };
    Box::pin(async move {
        tokio::select! {
            ended = work => ended,
            () = stop.cancelled() => Ok(()),
        }
    })
}

/// Creates the node's client from the kubeconfig. If that is missing or its certificate has expired, a new certificate
/// is requested with the bootstrap kubeconfig first.
pub async fn connect(options: &Options) -> Result<Client, Error> {
    let kubeconfig = options.kubeconfig.as_deref().ok_or(Error::Kubeconfig)?;
    certificate::convert_client_key(options);
    if let Some(bootstrap) = &options.bootstrap_kubeconfig
        && !is_usable(options, kubeconfig)
    {
        info!("requesting a client certificate");
        // The file is read for each attempt, so that an expired token in it can be replaced.
        while let Err(error) =
            certificate::request(&Client::from_kubeconfig(bootstrap)?, options, Purpose::Client, &[]).await
        {
            warn!(%error, bootstrap = %bootstrap.display(), "no client certificate yet, retrying");
            tokio::time::sleep(certificate::RETRY).await;
        }
        certificate::write_kubeconfig(options, bootstrap, kubeconfig)
            .map_err(|error| at(kubeconfig)(std::io::Error::other(error)))?;
    }
    Ok(Client::from_kubeconfig(kubeconfig)?.with_metrics())
}

/// Returns when the caller has to [`connect`] again: the node has a new certificate that the client does not use yet,
/// or its certificate has expired and there is a bootstrap kubeconfig.
pub async fn renewed(client: &Client, options: &Options) {
    let expired = async {
        loop {
            tokio::time::sleep(certificate::RETRY).await;
            if options.bootstrap_kubeconfig.as_deref().is_some_and(Path::exists)
                && options.kubeconfig.as_deref().is_some_and(|kubeconfig| !is_usable(options, kubeconfig))
            {
                return warn!("the node's client certificate has expired");
            }
        }
    };
    tokio::select! {
        () = certificate::renewed(client, options, Purpose::Client, &[]) => {}
        () = expired => {}
    }
}

/// Requests a new serving and a new client certificate now, as after a change of the cluster's authority. The caller
/// has to [`connect`] again.
pub async fn renew_certificates(client: &Client, options: &Options) -> std::io::Result<()> {
    for purpose in [Purpose::Server, Purpose::Client] {
        certificate::request(client, options, purpose, &options.node_ips).await.map_err(std::io::Error::other)?;
    }
    Ok(())
}

/// False if the kubeconfig is missing or empty, or its certificate is lost or has expired. Bootstrapping must not
/// overwrite a kubeconfig with any other fault.
fn is_usable(options: &Options, kubeconfig: &Path) -> bool {
    let text = std::fs::read_to_string(kubeconfig).unwrap_or_default();
    let own = Purpose::Client.file(options);
    if text.contains(&*own.to_string_lossy()) {
        return certificate::is_valid(&own);
    }
    let identity = Kubeconfig::read(kubeconfig).ok().and_then(|config| config.trust.identity);
    !text.is_empty() && identity.is_none_or(|(chain, _)| !certificate::has_expired(&chain))
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use api_client::{Body, BoxError};
    use base64::{Engine, prelude::BASE64_STANDARD};
    use http::{Request, Response};
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use serde_json::json;
    use tower::util::BoxCloneSyncService;

    use super::*;

    fn certificate(from: i32, until: i32) -> String {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
        params.self_signed(&key).unwrap().pem() + &key.serialize_pem()
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_certificate_falls_back_to_bootstrapping() {
        let directory = tempfile::tempdir().unwrap();
        let kubeconfig = directory.path().join("node.conf");
        let bootstrap = directory.path().join("bootstrap.conf");
        let options = Options {
            cert_dir: directory.path().into(),
            kubeconfig: Some(kubeconfig.clone()),
            bootstrap_kubeconfig: Some(bootstrap.clone()),
            ..Options::default()
        };
        let write = |user| {
            let config = json!({
                "current-context": "c",
                "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
                "clusters": [{"name": "k", "cluster": {"server": "https://cluster.invalid"}}],
                "users": [{"name": "u", "user": user}],
            });
            fs::write(&kubeconfig, config.to_string()).unwrap();
        };
        let own = Purpose::Client.file(&options);
        for (from, until, usable) in [(2000, 3000, true), (2999, 3000, true), (2000, 2001, false)] {
            let embedded = BASE64_STANDARD.encode(certificate(from, until));
            write(json!({"client-certificate-data": embedded, "client-key-data": embedded}));
            assert_eq!(is_usable(&options, &kubeconfig), usable, "embedded, {from} to {until}");
            fs::write(&own, certificate(from, until)).unwrap();
            write(json!({"client-certificate": own, "client-key": own}));
            assert_eq!(is_usable(&options, &kubeconfig), usable, "{from} to {until}");
        }

        let refuse =
            tower::service_fn(|_: Request<Body>| async { Err::<Response<Body>, _>(BoxError::from("expired")) });
        let client = Client::over(BoxCloneSyncService::new(refuse));
        let returns = async || tokio::time::timeout(Duration::from_secs(60), renewed(&client, &options)).await.is_ok();
        assert!(!returns().await, "there is nothing to fall back to");
        fs::write(bootstrap, "").unwrap();
        assert!(returns().await);
    }
}
