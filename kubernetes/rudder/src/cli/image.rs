//! `rudder image`.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use cluster_config::options::CONTAINERD_SOCKET;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Loads images into this node's containerd, and prints their names.
    ///
    /// When the disk is nearly full, the kubelet removes such an image only if a later version of it runs.
    Import {
        /// An archive from `docker save` or an OCI archive, which may be compressed. `-` is standard input.
        #[arg(value_name = "FILE", required = true)]
        archives: Vec<PathBuf>,

        /// containerd's socket, if it is not the usual one.
        #[arg(long, env = "RUDDER_CONTAINER_RUNTIME_ENDPOINT")]
        container_runtime_endpoint: Option<String>,
    },
}

pub async fn run(Command::Import { archives, container_runtime_endpoint }: Command) -> anyhow::Result<()> {
    let socket = container_runtime_endpoint.as_deref().unwrap_or(CONTAINERD_SOCKET).trim_start_matches("unix://");
    UnixStream::connect(socket)
        .with_context(|| format!("start rudder first: containerd does not answer at {socket}"))?;
    for path in &archives {
        let names = async { node_agent::images::import(socket, open(path)?, || ()).await }.await;
        for name in names.with_context(|| format!("the archive {path:?} is not imported"))? {
            println!("{name}");
            if name.ends_with(":latest") {
                eprintln!("rudder: with the tag latest, a pod needs imagePullPolicy: IfNotPresent to use this image");
            }
        }
    }
    Ok(())
}

fn open(path: &Path) -> anyhow::Result<File> {
    if path != Path::new("-") {
        return Ok(File::open(path)?);
    }
    ensure!(!io::stdin().is_terminal(), "pipe it in, as in `docker save IMAGE | rudder image import -`");
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}
