//! A node's part in the backups, restores and moves of volumes. It polls a server for its tasks, and keeps no state but
//! the record of its generations, so a task that was interrupted simply runs again.
//!
//! | module | job |
//! |---|---|
//! | [`protocol`] | the requests and their bodies |
//! | `server` | sends them, and is the storage of a repository |
//! | `task` | carries out one task |
//! | `transfer` | the tasks that seal, install and retire a generation |
//! | `dump` | what a pre hook writes to be copied in a volume's place |
//! | `fetched` | keeps a download until its restore |
//! | `capture` | pins the moment of a backup, with or without a freeze |
//! | [`worker`] | the child process that reads and writes restic's format |

mod capture;
mod dump;
mod fetched;
pub mod protocol;
pub(crate) mod server;
mod task;
mod transfer;
pub mod worker;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use api_client::Client;
use kubelet::LocalVolumes;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use self::{
    protocol::{Poll, Task, Tasks},
    server::Server,
    task::Runner,
};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// The longest backoff if the server refuses the poll, as one without the endpoint does.
const REFUSED_BACKOFF_MAX: Duration = Duration::from_secs(300);
/// Tasks are cancelled when no server has confirmed them for this long. They may have been withdrawn.
const TASK_LIFETIME: Duration = Duration::from_secs(180);

/// Carries out the node's tasks until the future is dropped, which cancels them.
pub(crate) async fn run(client: Client, volumes: LocalVolumes) -> Infallible {
    let server = Server::new(client);
    let runner = Arc::new(Runner::new(server.clone(), volumes));
    follow(&server, |task, set| runner.clone().run(task, set), |restoring| runner.fetched.retain(restoring)).await
}

/// Keeps one call of `start` running for each task that the server lists. It also gets all tasks with that request.
/// `retain` gets each [`Tasks::restoring`].
async fn follow<F>(server: &Server, start: impl Fn(Task, Vec<Task>) -> F, retain: impl Fn(&[String])) -> Infallible
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut running: BTreeMap<(String, String), AbortOnDropHandle<()>> = BTreeMap::new();
    let mut backoff = BACKOFF_MIN;
    let mut confirmed = Instant::now();
    loop {
        let poll = Poll { known: running.keys().cloned().collect(), generations: true };
        let asked = Instant::now();
        let delay = match server.tasks(&poll).await {
            Ok(Tasks { tasks, restoring }) => {
                retain(&restoring);
                let key = |task: &Task| (task.volume.clone(), task.request.clone());
                let is_unchanged = poll.is_current(tasks.iter().map(|task| (&*task.volume, &*task.request)));
                // A task ends only by a panic.
                running.retain(|known, handle| !handle.is_finished() && tasks.iter().any(|task| key(task) == *known));
                for task in &tasks {
                    running.entry(key(task)).or_insert_with(|| {
                        let set = tasks.iter().filter(|other| other.request == task.request).cloned().collect();
                        AbortOnDropHandle::new(host::task::spawn(start(task.clone(), set)))
                    });
                }
                (backoff, confirmed) = (BACKOFF_MIN, Instant::now());
                if is_unchanged { BACKOFF_MIN.saturating_sub(asked.elapsed()) } else { Duration::ZERO }
            }
            Err(error) => {
                // The kubelet reports a server that is away, and the servers report volumes without a copy.
                debug!(%error, "cannot get the tasks for this node's volumes");
                if confirmed.elapsed() > TASK_LIFETIME {
                    running.clear();
                }
                let delay = backoff.min(if server::is_temporary(&error) { BACKOFF_MAX } else { REFUSED_BACKOFF_MAX });
                backoff = delay * 2;
                delay
            }
        };
        // A delay: nothing announces that a server which fails, or which does not hold the poll, has recovered.
        sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use serde_json::json;
    use tokio::time::timeout;

    use super::{server::tests::fake, *};

    const HOUR: Duration = Duration::from_secs(3600);

    fn listing(requests: &[&str]) -> (u16, String) {
        let action = json!({"type": "backup", "isFinal": false});
        let task = |request: &&str| {
            json!({
                "volume": "pvc-1", "directory": "/v/pvc-1", "namespace": "n", "claim": "c",
                "request": request, "action": action, "isScheduled": false, "origin": {},
            })
        };
        (200, json!({"tasks": requests.iter().map(task).collect::<Vec<_>>(), "restoring": []}).to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_without_the_endpoint_is_asked_rarely() {
        for code in [403, 404] {
            let (server, requests) = fake(vec![(code, String::new())]);
            timeout(HOUR, follow(&server, |_, _| async {}, |_| {})).await.unwrap_err();
            assert_eq!(requests.lock().len(), 20);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_frees_no_download() {
        let restoring = |volumes: &[&str]| (200, json!({"tasks": [], "restoring": volumes}).to_string());
        let (server, _) = fake(vec![restoring(&["pvc-1"]), (503, String::new())]);
        let kept: Mutex<Vec<String>> = Mutex::default();
        let retain = |volumes: &[String]| kept.lock().push(volumes.concat());
        timeout(HOUR, follow(&server, |_, _| async {}, retain)).await.unwrap_err();
        assert_eq!(*kept.lock(), ["pvc-1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_starts_once_and_ends_when_it_is_withdrawn_or_long_unconfirmed() {
        struct Running(String, Instant, Arc<Mutex<Vec<(String, Duration)>>>);
        impl Drop for Running {
            fn drop(&mut self) {
                self.2.lock().push((self.0.clone(), self.1.elapsed()));
            }
        }
        let away = || (503, String::new());
        let (server, _) = fake(vec![listing(&["a"]), away(), listing(&["a"]), listing(&["b"]), away()]);
        let ended = Arc::new(Mutex::new(Vec::new()));
        let start = |task: Task, _| {
            let running = Running(task.request, Instant::now(), ended.clone());
            async move {
                let _running = running;
                std::future::pending().await
            }
        };
        timeout(HOUR, follow(&server, start, |_| {})).await.unwrap_err();
        let seconds: Vec<_> = ended.lock().iter().map(|(request, time)| (request.clone(), time.as_secs())).collect();
        assert!(matches!(&seconds[..], [(a, 2), (b, 180..=196)] if a == "a" && b == "b"), "{seconds:?}");
    }
}
