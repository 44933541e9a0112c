use std::{
    sync::{atomic::AtomicUsize, mpsc},
    thread,
};

use futures::{FutureExt, future::join_all};
use tokio::{sync::oneshot, task::JoinHandle};

use super::*;
use crate::api::User;

/// Two CPUs give each flow one thread.
fn pool() -> Arc<Pool> {
    Arc::new(Pool::new(2, CPU_TIME_MAX))
}

fn budget(pool: &Arc<Pool>, user: &str) -> Arc<Budget> {
    Budget::new(pool, pool.flow_of(&User { name: user.to_owned(), ..User::default() }, "a"))
}

fn spawn<T: Send + 'static>(
    pool: &Arc<Pool>,
    user: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<Result<T, Status>> {
    let budget = budget(pool, user);
    tokio::spawn(async move { budget.run(work.boxed(), || {}).await })
}

/// Whether work that does not ask for it is offloaded.
async fn is_offloaded(pool: &Arc<Pool>, user: &str) -> bool {
    let caller = thread::current().id();
    budget(pool, user).run(async move { thread::current().id() != caller }.boxed(), || {}).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_tenant_with_many_accounts_blocks_neither_the_runtime_nor_other_flows() {
    let (pool, running) = (pool(), Arc::new(AtomicUsize::new(0)));
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let (mut releases, mut requests) = (Vec::new(), Vec::new());
    for account in 0..REQUESTS_PER_FLOW_MAX {
        let ((release, released), started, running) = (mpsc::channel::<()>(), started.clone(), running.clone());
        releases.push(release);
        requests.push(spawn(&pool, &format!("system:serviceaccount:team:{account}"), async move {
            offload().await;
            let others = running.fetch_add(1, Ordering::SeqCst);
            started.send(()).unwrap();
            released.recv().unwrap_err();
            running.fetch_sub(1, Ordering::SeqCst);
            others
        }));
    }
    starts.recv().await.unwrap();
    while budget(&pool, "system:serviceaccount:team:next").admit().is_ok() {
        tokio::task::yield_now().await;
    }
    budget(&pool, "alice").admit().unwrap();
    assert!(!is_offloaded(&pool, "alice").await);
    spawn(&pool, "alice", offload()).await.unwrap().unwrap();
    let team = User { name: "system:serviceaccount:team:leader".to_owned(), ..User::default() };
    let lease = Budget::for_lease(&pool, pool.flow_of(&team, "a"));
    lease.admit().unwrap();
    lease.run(offload().boxed(), || {}).await.unwrap();
    drop(releases);
    assert!(join_all(requests).await.into_iter().all(|others| others.unwrap() == Ok(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_body_that_is_no_longer_polled_keeps_no_thread() {
    let pool = pool();
    let thread = budget(&pool, "alice").flow().threads.take(1).await;
    let mut unread = budget(&pool, "alice").run_for_body(offload().boxed()).boxed();
    // The first poll only asks for the offload.
    assert!(futures::poll!(&mut unread).is_pending() && futures::poll!(&mut unread).is_pending());
    drop(thread);
    let other = spawn(&pool, "alice", offload());
    tokio::time::timeout(Duration::from_secs(60), other).await.unwrap().unwrap().unwrap();
    unread.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_slow_request_offloads_the_next_ones_of_its_flow() {
    let pool = pool();
    let slow = async {
        let began = thread_cpu_time();
        while thread_cpu_time() - began <= SHARED_POLL_MAX {}
    };
    spawn(&pool, "alice", slow).await.unwrap().unwrap();
    assert_eq!((is_offloaded(&pool, "alice").await, is_offloaded(&pool, "bob").await), (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn work_is_interrupted_when_its_cpu_time_is_spent() {
    let pool = Arc::new(Pool::new(2, Duration::from_millis(20)));
    let endless = async {
        offload().await;
        while check().is_ok() {
            tokio::task::yield_now().await;
        }
    };
    let status = spawn(&pool, "alice", endless).await.unwrap().unwrap_err();
    assert_eq!((status.code, &*status.message), (413, "Request entity too large: it needs more than 20ms of CPU time"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn work_is_interrupted_when_its_request_is_dropped() {
    let pool = Arc::new(Pool::new(2, Duration::MAX));
    let (started, has_started) = oneshot::channel();
    let request = spawn(&pool, "alice", async {
        offload().await;
        started.send(()).unwrap();
        while check().is_ok() {}
    });
    has_started.await.unwrap();
    request.abort();
    // The flow has only one thread.
    spawn(&pool, "alice", offload()).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn requests_that_need_memory_twice_stay_within_the_limit_and_all_end() {
    let (pool, holders) = (pool(), Arc::new(AtomicUsize::new(0)));
    let requests = (0..20).map(|_| {
        let holders = holders.clone();
        spawn(&pool, "alice", async move {
            let _body = reserve(footprint::MAX / 2).await;
            let others = holders.fetch_add(1, Ordering::SeqCst);
            tokio::task::yield_now().await;
            let _stored = reserve(2 * footprint::MAX).await;
            tokio::task::yield_now().await;
            holders.fetch_sub(1, Ordering::SeqCst);
            others
        })
    });
    assert!(join_all(requests).await.into_iter().all(|others| others.unwrap().unwrap() < 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_body_that_is_decoded_twice_leaves_room_for_the_stored_object() {
    let update = spawn(&pool(), "alice", async {
        reserve_for_body(footprint::MAX).await;
        reserve_for_body(footprint::MAX).await;
        drop(reserve(footprint::MAX).await);
    });
    tokio::time::timeout(Duration::from_secs(60), update).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bodies_beyond_the_share_of_a_flow_are_rejected_until_a_request_ends() {
    let pool = pool();
    let read = async |budget: &Arc<Budget>| {
        budget.run(async { buffer(40 << 20).map(Reservation::keep) }.boxed(), || {}).await.unwrap()
    };
    let first = budget(&pool, "alice");
    read(&first).await.unwrap();
    assert_eq!(read(&budget(&pool, "alice")).await.unwrap_err().code, 429);
    read(&budget(&pool, "bob")).await.unwrap();
    drop(first);
    read(&budget(&pool, "alice")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_stalled_uploads_of_many_flows_leave_room_for_the_body_of_another() {
    let pool = pool();
    let stalled: Vec<Arc<Budget>> = (0..15).map(|user| budget(&pool, &user.to_string())).collect();
    for budget in &stalled {
        let upload = async { while buffer(1 << 20).map(Reservation::keep).is_ok() {} };
        budget.run(upload.boxed(), || {}).await.unwrap();
    }
    spawn(&pool, "alice", async { buffer(3 << 20).map(drop) }).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_large_list_delays_the_next_until_its_request_ends() {
    let pool = pool();
    let list = || read_list("secrets", async { Ok(()) }, |()| 1 << 30).boxed();
    let (first, second) = (budget(&pool, "alice"), budget(&pool, "alice"));
    first.run(list(), || {}).await.unwrap().unwrap();
    let mut waiting = second.run(list(), || {}).boxed();
    assert!(futures::poll!(&mut waiting).is_pending());
    budget(&pool, "bob").run(list(), || {}).await.unwrap().unwrap();
    drop(first);
    waiting.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unread_pages_delay_only_their_own_flow() {
    let pool = pool();
    let list = || read_list("secrets", async { Ok(()) }, |()| PAGE_BYTES).boxed();
    let mut unread = Vec::new();
    for user in ["a", "b", "c", "d", "alice"] {
        for _ in 0..8 {
            let request = budget(&pool, user);
            request.run(list(), || {}).await.unwrap().unwrap();
            unread.push(request);
        }
    }
    let ninth = budget(&pool, "alice");
    let mut waiting = ninth.run(list(), || {}).boxed();
    assert!(futures::poll!(&mut waiting).is_pending());
    unread.pop();
    waiting.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_reads_of_one_flow_and_resource_take_turns() {
    let pool = pool();
    let list = |resource: &'static str| read_list(resource, async { Ok(()) }, |()| 0).boxed();
    let (first, second) = (budget(&pool, "alice"), budget(&pool, "alice"));
    let mut reading = first.run(read_list("secrets", std::future::pending(), |()| 0).boxed(), || {}).boxed();
    let mut waiting = second.run(list("secrets"), || {}).boxed();
    assert!(futures::poll!(&mut reading).is_pending() && futures::poll!(&mut waiting).is_pending());
    budget(&pool, "alice").run(list("pods"), || {}).await.unwrap().unwrap();
    budget(&pool, "bob").run(list("secrets"), || {}).await.unwrap().unwrap();
    drop(reading);
    waiting.await.unwrap().unwrap();
}

#[test]
fn two_flows_leave_a_whole_share_of_memory_and_anonymous_requests_are_one_flow() {
    let pool = pool();
    let shares = ["a", "b", "c"].map(|user| budget(&pool, user).flow().memory.try_take(footprint::MAX as u32));
    assert!(shares.iter().all(Option::is_some));
    let anonymous = User { name: "system:anonymous".to_owned(), ..User::default() };
    assert_eq!(pool.flow_of(&anonymous, "a"), pool.flow_of(&anonymous, "b"));
}

#[test]
fn only_the_pods_of_kube_system_have_a_flow_for_each_node() {
    let pool = pool();
    let flow = |home: &str, node: &str| {
        let extra = [("authentication.kubernetes.io/node-name".to_owned(), vec![node.to_owned()])].into();
        pool.flow_of(&User { name: format!("system:serviceaccount:{home}:proxy"), extra, ..User::default() }, "")
    };
    assert_ne!(flow("kube-system", "a"), flow("kube-system", "b"));
    assert_eq!(flow("kube-system", "a"), flow("kube-system", "a"));
    assert_eq!(flow("team", "a"), flow("team", "b"));
}

#[tokio::test]
async fn a_single_threaded_runtime_keeps_all_work() {
    let work = async {
        let _memory = reserve(footprint::MAX).await;
        thread::current().id()
    };
    assert_eq!(budget(&pool(), "alice").run(work.boxed(), || {}).await, Ok(thread::current().id()));
}
