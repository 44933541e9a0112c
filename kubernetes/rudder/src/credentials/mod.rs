//! The cluster's keys while it runs: encryption at rest, and rotations without downtime.
//!
//! ```text
//! rudder rotate ──> store: keys sealed for each server ──> servers ──> cluster-info ──> nodes
//!       ^─────────────── acknowledgements ────────────────────┴───── Node annotation ─────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`commands`], [`rotate`] | the command line; the steps of a rotation |
//! | [`listing`], [`tokens`] | `rudder certificates`; `rudder token list` and `revoke` |
//! | [`users`] | `rudder kubeconfig` |
//! | [`follower`], [`worker`], [`node`] | what a server, a worker and any node do at a change |
//! | [`records`], [`sealing`] | the keys on their way through the store |
//! | [`phases`], [`key_files`], [`encryption`] | the files in `pki/` |

pub mod commands;
pub mod encryption;
pub mod follower;
pub mod key_files;
pub mod listing;
pub mod node;
mod phases;
mod records;
mod rotate;
mod sealing;
pub mod tokens;
pub mod users;
pub mod worker;

use std::{path::Path, sync::Arc};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::key_files::{OTHER_TOKEN_KEY, State};
use crate::{certificates::Keys, files};

/// One generation of a server's keys.
pub struct Current {
    pub keys: Keys,
    pub state: State,
    /// A key (PEM) that verifies service account tokens during a rotation.
    pub other_token_key: Option<String>,
}

/// A server's keys, as they change.
pub type Credentials = watch::Receiver<Arc<Current>>;

impl Current {
    pub fn open(pki: &Path) -> anyhow::Result<Self> {
        let other_token_key = files::read_if_exists(&pki.join(OTHER_TOKEN_KEY))?;
        Ok(Self { keys: Keys::open(pki)?, state: State::read(pki)?, other_token_key })
    }
}

/// Runs a component until `stop`, and starts it again whenever the `relevant` part of its settings changes.
pub async fn restarting<T: Clone, R: PartialEq, E, F: Future<Output = Result<(), E>>>(
    mut settings: watch::Receiver<T>,
    relevant: fn(&T) -> R,
    stop: CancellationToken,
    run: impl Fn(T, CancellationToken) -> F,
) -> Result<(), E> {
    while !stop.is_cancelled() {
        let (current, restart) = (settings.borrow().clone(), stop.child_token());
        let used = relevant(&current);
        let mut running = std::pin::pin!(run(current, restart.clone()));
        let changed = async { settings.wait_for(|new| relevant(new) != used).await.is_ok() };
        tokio::select! {
            ended = &mut running => return ended,
            true = changed => restart.cancel(),
        }
        running.await?;
    }
    Ok(())
}
