use std::{
    sync::{atomic::AtomicUsize, mpsc},
    thread,
    time::Duration,
};

use futures::{FutureExt, future::join_all};
use tokio::{sync::oneshot, task::JoinHandle};

use super::{account::QUEUE_LENGTH_MAX, *};
use crate::api::User;

const MIB: usize = 1 << 20;

/// Two CPUs give each flow one thread.
fn pool() -> Arc<Pool> {
    Arc::new(Pool::new(2, 128 * MIB))
}

fn budget(pool: &Arc<Pool>, user: &str) -> Arc<Budget> {
    Budget::new(pool, pool.flow_of(&User { name: user.to_owned(), ..User::default() }, "a"), Purpose::Write)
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
    let pool = pool();
    let running = Arc::new(AtomicUsize::new(0));
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let mut releases = Vec::new();
    let mut requests = Vec::new();
    for account in 0..20 {
        let (release, released) = mpsc::channel::<()>();
        let started = started.clone();
        let running = running.clone();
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
    assert!(!is_offloaded(&pool, "alice").await);
    spawn(&pool, "alice", offload()).await.unwrap().unwrap();
    drop(releases);
    assert!(join_all(requests).await.into_iter().all(|others| others.unwrap() == Ok(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_body_that_is_no_longer_polled_keeps_no_thread() {
    let pool = pool();
    let thread = pool.thread(budget(&pool, "alice").flow).await;
    let mut unread = budget(&pool, "alice").run_for_body(offload().boxed()).boxed();
    // The first poll only asks for the offload.
    assert!(futures::poll!(&mut unread).is_pending() && futures::poll!(&mut unread).is_pending());
    drop(thread);
    let other = spawn(&pool, "alice", offload());
    tokio::time::timeout(Duration::from_secs(60), other).await.unwrap().unwrap().unwrap();
    unread.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn work_is_interrupted_when_its_request_is_dropped() {
    let pool = pool();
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
async fn requests_that_fill_the_account_and_need_more_all_end_within_the_limit() {
    let pool = pool();
    let huge = Arc::new(AtomicUsize::new(0));
    let requests = (0..600).map(|number| {
        let budget = budget(&pool, &(number % 70).to_string());
        let huge = huge.clone();
        let work = async move {
            reserve_for_body(number % 7 * 8 * MIB).await;
            tokio::task::yield_now().await;
            // As a deletecollection does.
            join_all([reserve(40 * MIB), reserve(90 * MIB)].map(|step| step.map(drop))).await;
            let _stored = reserve(200 * MIB).await;
            assert!(huge.fetch_add(1, Ordering::SeqCst) < 3 && in_flight() < 200 * MIB);
            drop(reserve(PAGE_BYTES).await);
            tokio::task::yield_now().await;
            huge.fetch_sub(1, Ordering::SeqCst);
        };
        async move {
            assert!(budget.enter(3 * MIB).await);
            budget.run(work.boxed(), || {}).await.unwrap();
        }
    });
    tokio::time::timeout(Duration::from_secs(120), join_all(requests)).await.unwrap();
}

#[test]
fn each_flow_leaves_as_much_as_it_takes_and_heartbeats_always_fit() {
    let pool = pool();
    let take = |user: usize, bytes| pool.account.try_take((pool.id(user), Purpose::Write), Turn::New, bytes);
    let held: Vec<Vec<_>> = (0..100).map(|user| std::iter::from_fn(|| take(user, MIB)).collect()).collect();
    assert_eq!(held.iter().map(Vec::len).take(7).collect::<Vec<_>>(), [64, 32, 16, 8, 4, 4, 4]);
    assert_eq!(pool.account.in_flight(), 193 * MIB);
    assert!(take(100, REQUEST_BYTES).is_some());
    drop(held);
    assert_eq!(pool.account.in_flight(), 0);
}

#[test]
fn new_requests_wait_in_order_in_a_bounded_queue() {
    let pool = pool();
    let account = &pool.account;
    let key = (pool.id("alice"), Purpose::Write);
    let _held = account.charge(key, 62 * MIB);
    let queued = |bytes| {
        let mut taking = account.take(key, Turn::New, bytes).boxed();
        assert!((&mut taking).now_or_never().is_none());
        taking
    };
    let large = queued(3 * MIB);
    let small = (1..QUEUE_LENGTH_MAX).map(|_| queued(1)).collect::<Vec<_>>();
    assert!(account.try_take(key, Turn::New, 1).is_none());
    assert!(account.take(key, Turn::New, 1).now_or_never().unwrap().is_none());
    drop(large);
    assert!(small.into_iter().all(|taking| taking.now_or_never().flatten().is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_read_waits_without_its_object_while_its_flow_has_too_much_output() {
    let pool = pool();
    let (reads, mut objects) = tokio::sync::mpsc::unbounded_channel();
    let unread = pool.account.charge((budget(&pool, "alice").flow, Purpose::Output), 65 * MIB);
    let object = move || {
        let (object, is_dropped) = oneshot::channel::<()>();
        reads.send(is_dropped).unwrap();
        async { Ok(object) }
    };
    let get = spawn(&pool, "alice", read(object, |_| MIB));
    objects.recv().await.unwrap().await.unwrap_err();
    spawn(&pool, "bob", reserve(MIB)).await.unwrap().unwrap();
    assert!(objects.is_empty() && !budget(&pool, "alice").try_enter(0));
    drop(unread);
    get.await.unwrap().unwrap().unwrap();
}

#[test]
fn anonymous_requests_are_one_flow() {
    let pool = pool();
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
        let _memory = reserve_decoded(footprint::MAX).await;
        thread::current().id()
    };
    assert_eq!(budget(&pool(), "alice").run(work.boxed(), || {}).await, Ok(thread::current().id()));
}
