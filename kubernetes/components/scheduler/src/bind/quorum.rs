//! The barrier between PreBind and Bind for a gang: no pod is bound until enough of them have their volumes and devices.

use tokio::sync::watch;

pub struct Quorum {
    needed: usize,
    /// How many pods may fail.
    spare: usize,
    counts: watch::Sender<Counts>,
}

#[derive(Default)]
struct Counts {
    ready: usize,
    failed: usize,
}

impl Quorum {
    pub fn new(needed: usize, pods: usize) -> Self {
        Self { needed, spare: pods - needed, counts: watch::Sender::default() }
    }

    pub fn report(&self, is_ready: bool) {
        self.counts.send_modify(|counts| if is_ready { counts.ready += 1 } else { counts.failed += 1 });
    }

    /// Waits for the decision, and returns whether the pods may be bound.
    pub async fn is_reached(&self) -> bool {
        let mut counts = self.counts.subscribe();
        let decided = counts.wait_for(|counts| counts.ready >= self.needed || counts.failed > self.spare).await;
        decided.is_ok_and(|counts| counts.ready >= self.needed)
    }

    /// Returns when the quorum can no longer be reached, and otherwise never.
    pub async fn missed(&self) {
        if self.is_reached().await {
            std::future::pending().await
        }
    }
}
