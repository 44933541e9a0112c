//! The confirmation prompt before a command that cannot be undone.

use std::io::{self, IsTerminal as _};

use tokio_util::sync::CancellationToken;

pub fn is_possible() -> bool {
    io::stdin().is_terminal()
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
