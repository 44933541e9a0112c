//! `rudder console`. The crate `cluster-console` has the server and the page.

use std::time::Duration;

use clap::Args;
use cluster_console::{Server, Settings};
use tokio_util::sync::CancellationToken;

use super::caller::KubeconfigOptions;

const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    kubeconfig: KubeconfigOptions,

    /// The port on 127.0.0.1. By default a free one.
    #[arg(long)]
    port: Option<u16>,

    /// How long the link works. The command then exits.
    #[arg(long, default_value = "1h", value_parser = parse_ttl)]
    ttl: Duration,

    /// Lets the page show the values of Secrets.
    #[arg(long)]
    show_secrets: bool,

    /// Extends the history of objects with the backups. It needs root on a server.
    #[cfg(feature = "embedded-store")]
    #[arg(long)]
    backups: bool,

    #[cfg(feature = "embedded-store")]
    #[command(flatten, next_help_heading = "Where admin.conf and the backups are")]
    source: restore::history::past::Options,

    #[cfg(not(feature = "embedded-store"))]
    #[command(flatten)]
    data: cluster_config::options::DataOptions,
}

#[cfg(feature = "embedded-store")]
struct Backups(restore::history::archive::Backups);

#[cfg(feature = "embedded-store")]
impl cluster_console::Archive for Backups {
    fn versions<'a>(
        &'a self,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
        limit: usize,
    ) -> futures::future::BoxFuture<'a, Result<Vec<cluster_console::Version>, String>> {
        Box::pin(async move {
            let versions = self.0.versions(resource, namespace, name, limit).await;
            let versions = versions.map_err(|error| format!("{error:#}"))?.into_iter();
            Ok(versions
                .map(|v| cluster_console::Version { revision: v.revision, time: v.time, object: v.object })
                .collect())
        })
    }
}

fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |ttl: &Duration| (Duration::from_secs(1)..=TTL_MAX).contains(ttl);
    flags::duration(text).filter(is_valid).ok_or("from 1s to 24h, as in 15m")
}

pub async fn run(options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    stop.run_until_cancelled(serve(options, &stop)).await.unwrap_or(Ok(()))
}

#[cfg_attr(not(feature = "embedded-store"), allow(unused_mut, unused_variables, reason = "there are no backups"))]
async fn serve(options: Options, stop: &CancellationToken) -> anyhow::Result<()> {
    #[cfg(feature = "embedded-store")]
    let data = &options.source.source.data;
    #[cfg(not(feature = "embedded-store"))]
    let data = &options.data;
    let (client, namespace) = options.kubeconfig.connect(data)?;
    let Options { port, ttl, show_secrets, .. } = options;
    let mut settings = Settings { port: port.unwrap_or(0), ttl, show_secrets, namespace, archive: None };
    #[cfg(feature = "embedded-store")]
    if options.backups {
        use anyhow::Context as _;
        host::privileges::root().context("--backups")?;
        let backups =
            restore::history::archive::Backups::open(options.source, stop.clone()).await.context("--backups")?;
        settings.archive = Some(Box::new(Backups(backups)));
    }
    let server = Server::bind(client.with_user_agent("rudder-console"), settings).await?;

    // Only the link goes to stdout, for scripts.
    let user = server.user().escape_debug();
    let port = server.port();
    let ttl = schema::time::human_duration(ttl.as_secs() as i64);
    eprintln!("This link reads the cluster as {user}. It works for {ttl}, or until Ctrl-C:");
    println!("{}", server.link());
    eprintln!("From another machine, first forward the port: ssh -L {port}:127.0.0.1:{port} THIS_MACHINE");
    server.run().await?;
    eprintln!("The link has expired.");
    Ok(())
}
