//! Keeps the pod workers and the copies of volumes out of each other's way.
//!
//! | who | waits while |
//! |---|---|
//! | a container's start, with its `postStart` hook | one of the pod's volumes is held, or the pod is paused |
//! | a probe | the pod is paused. One that has begun is repeated |
//! | a stop | the pause is being ended, which the stop itself causes |
//! | a pause | one of the pod's containers starts or stops, or another volume has paused it |
//!
//! The state is static, because a copy outlives a kubelet that is restarted within the process.

use std::{sync::LazyLock, time::Duration};

use tokio::{sync::watch, time::timeout};

/// How long a stop waits for the end of a pause. The thaw is immediate, so this limits only a post hook.
const STOP_DELAY_MAX: Duration = Duration::from_secs(10);

static MARKS: LazyLock<watch::Sender<Vec<Mark>>> = LazyLock::new(watch::Sender::default);
static ARRIVALS: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

#[derive(Clone, PartialEq)]
enum Mark {
    /// No container may start with the PersistentVolume of this name.
    Held(String),
    /// A container is starting with the PersistentVolume of this name.
    Starting(String),
    /// A container of the pod with this uid is starting or stopping.
    Busy(String),
    /// The pod with this uid is frozen, or between its hooks.
    Paused(String),
}

/// Keeps others waiting until it is dropped.
#[must_use]
pub struct Guard(Vec<Mark>);

impl Drop for Guard {
    fn drop(&mut self) {
        MARKS.send_modify(|all| {
            for mark in &self.0 {
                if let Some(index) = all.iter().position(|other| other == mark) {
                    all.swap_remove(index);
                }
            }
        });
    }
}

fn marks(mark: fn(String) -> Mark, names: &[String]) -> Vec<Mark> {
    names.iter().cloned().map(mark).collect()
}

fn has_any(all: &[Mark], wanted: &[Mark]) -> bool {
    wanted.iter().any(|mark| all.contains(mark))
}

/// Places all marks in one step, once none of `conflicts` is placed.
async fn place(marks: Vec<Mark>, conflicts: &[Mark]) -> Guard {
    loop {
        let is_placed = MARKS.send_if_modified(|all| {
            let is_free = !has_any(all, conflicts);
            if is_free {
                all.extend_from_slice(&marks);
            }
            is_free
        });
        if is_placed {
            return Guard(marks);
        }
        until(false, conflicts).await;
    }
}

async fn until(is_any_placed: bool, marks: &[Mark]) {
    // The sender is static, so the wait cannot fail.
    drop(MARKS.subscribe().wait_for(|all| has_any(all, marks) == is_any_placed).await);
}

/// Waits until a container of the pod, which has these PersistentVolumes, may start.
pub async fn start(uid: &str, volumes: &[String]) -> Guard {
    let mut own = marks(Mark::Starting, volumes);
    let mut conflicts = marks(Mark::Held, volumes);
    own.push(Mark::Busy(uid.to_owned()));
    conflicts.push(Mark::Paused(uid.to_owned()));
    place(own, &conflicts).await
}

/// Ends the pod's pause, and keeps a new one from using up its grace period.
pub async fn stop(uid: &str) -> Guard {
    let guard = place(vec![Mark::Busy(uid.to_owned())], &[]).await;
    let _ = timeout(STOP_DELAY_MAX, until(false, &[Mark::Paused(uid.to_owned())])).await;
    guard
}

/// Returns the result of a probe that did not overlap a pause of the pod.
pub async fn probe<F: Future>(uid: &str, check: impl Fn() -> F) -> F::Output {
    let paused = [Mark::Paused(uid.to_owned())];
    loop {
        until(false, &paused).await;
        tokio::select! {
            biased;
            () = until(true, &paused) => {}
            result = check() => return result,
        }
    }
}

/// Holds back the starts of containers with this PersistentVolume.
pub async fn bar(volume: &str) -> Guard {
    place(vec![Mark::Held(volume.to_owned())], &[]).await
}

/// Like [`bar`], and waits for the starts that have begun.
pub async fn hold(volume: &str) -> Guard {
    let guard = bar(volume).await;
    until(false, &[Mark::Starting(volume.to_owned())]).await;
    guard
}

/// Waits until all these pods may be paused. The caller must end the pause when [`stop_requested`] returns.
pub async fn pause(uids: &[String]) -> Guard {
    place(marks(Mark::Paused, uids), &[marks(Mark::Paused, uids), marks(Mark::Busy, uids)].concat()).await
}

/// Returns when one of these paused pods has to stop.
pub async fn stop_requested(uids: &[String]) {
    until(true, &marks(Mark::Busy, uids)).await;
}

/// Ends the backoff of the pods that wait for a volume.
pub fn announce_arrival() {
    ARRIVALS.send_replace(());
}

/// Changes with each [`announce_arrival`].
pub fn arrivals() -> watch::Receiver<()> {
    ARRIVALS.subscribe()
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures::{FutureExt, poll};

    use super::*;

    /// The state is static, so each test has names of its own.
    fn names<const N: usize>(names: [&str; N]) -> [String; N] {
        names.map(str::to_owned)
    }

    #[tokio::test]
    async fn a_hold_waits_for_a_start_and_holds_back_only_the_users_of_its_volume() {
        let volumes = names(["hold-1", "hold-2"]);
        let starting = start("hold-a", &volumes).await;
        let mut holding = pin!(hold("hold-2"));
        assert!(poll!(&mut holding).is_pending());
        let mut second = pin!(start("hold-b", &volumes));
        assert!(poll!(&mut second).is_pending());
        assert!(start("hold-c", &volumes[..1]).now_or_never().is_some());
        drop(starting);
        let held = holding.await;
        assert!(poll!(&mut second).is_pending());
        drop(held);
        drop(second.await);
    }

    #[tokio::test]
    async fn the_volumes_of_a_pod_pause_it_in_turns_and_a_stop_ends_the_pause() {
        let pods = names(["turns-a", "turns-b"]);
        let paused = pause(&pods).await;
        assert!(pause(&pods[1..]).now_or_never().is_none());
        let mut starting = Box::pin(start("turns-b", &[]));
        assert!(poll!(&mut starting).is_pending());
        assert!(stop_requested(&pods).now_or_never().is_none());
        drop(starting);

        let mut stopping = pin!(stop("turns-b"));
        assert!(poll!(&mut stopping).is_pending());
        assert!(stop_requested(&pods).now_or_never().is_some());
        drop(paused);
        let stopped = stopping.await;
        assert!(pause(&pods).now_or_never().is_none());
        drop(stopped);
        assert!(pause(&pods).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_probe_that_overlaps_a_pause_is_repeated_after_it() {
        let attempts = Cell::new(0);
        let check = || async {
            attempts.set(attempts.get() + 1);
            tokio::task::yield_now().await;
            attempts.get()
        };
        let mut probing = pin!(probe("probed", check));
        assert!(poll!(&mut probing).is_pending());
        let paused = pause(&names(["probed"])).await;
        assert!(poll!(&mut probing).is_pending());
        assert_eq!(attempts.get(), 1);
        drop(paused);
        assert_eq!(probing.await, 2);
    }
}
