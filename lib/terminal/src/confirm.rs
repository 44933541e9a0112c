//! The confirmation prompt before a command that cannot be undone.

use std::io::{self, IsTerminal as _};

use tokio_util::sync::CancellationToken;

fn is_possible() -> bool {
    io::stdin().is_terminal()
}

/// Like [`ask`], but it fails without a terminal. For a command that destroys data of which no copy stays.
pub async fn require(consequences: &str, stop: &CancellationToken) -> anyhow::Result<()> {
    anyhow::ensure!(is_possible(), "{consequences}\nGive --yes to confirm this without a terminal");
    ask(consequences, stop).await
}

/// Asks on a terminal, and fails unless the answer is yes. Without a terminal nobody could answer, so it succeeds.
pub async fn ask(consequences: &str, stop: &CancellationToken) -> anyhow::Result<()> {
    if !is_possible() {
        return Ok(());
    }
    eprint!("{consequences}\nContinue? [y/N] ");
    let (sender, answer) = tokio::sync::oneshot::channel();
    // Not a blocking task: the runtime would wait for it after Ctrl-C.
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let answer = stop.run_until_cancelled(answer).await.transpose()?.flatten().transpose()?.unwrap_or_default();
    anyhow::ensure!(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()), "nothing was changed");
    Ok(())
}
