use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;

use super::*;

const QUOTA: u64 = 2 << 30;
const LARGE: u64 = 900_000;
const TENANT: &str = "system:serviceaccount:tenant:default";
const CONTROLLER: &str = "system:serviceaccount:kube-system:replicaset-controller";

impl StoreSpace for AtomicU64 {
    fn live_and_quota_bytes(&self) -> Option<(u64, u64)> {
        Some((self.load(Relaxed), QUOTA))
    }
}

fn guard(live: u64) -> (Guard, Arc<AtomicU64>) {
    let live = Arc::new(AtomicU64::new(live));
    (Guard { memory: Mutex::new(Shortage::new(Box::new(|| None))), ..Guard::new(live.clone()) }, live)
}

/// A guard whose process uses this many percent of 1000 MiB.
fn guard_with_memory(percent: u64) -> (Guard, Arc<AtomicU64>) {
    let percent = Arc::new(AtomicU64::new(percent));
    let shared = percent.clone();
    let measure =
        move || Some(Memory { used: shared.load(Relaxed) * (10 << 20), machine: 1000 << 20, limit: 1000 << 20 });
    (Guard { memory: Mutex::new(Shortage::new(Box::new(measure))), ..guard(0).0 }, percent)
}

/// How many of these pods of 4 KiB are taken, a second later.
async fn pods_taken(guard: &Guard, namespace: &str, count: usize) -> usize {
    tokio::time::advance(Duration::from_secs(1)).await;
    let pod = write(CONTROLLER, Target::Other, namespace, None, 4096);
    join_all((0..count).map(|_| guard.admit(pod.clone()))).await.iter().flatten().count()
}

fn write<'a>(user: &str, target: Target, namespace: &'a str, old_bytes: Option<u64>, bytes: u64) -> Write<'a> {
    let groups = user.starts_with("system:node:").then(|| "system:nodes".to_owned()).into_iter().collect();
    let writer = Writer::of(&User { name: user.to_owned(), groups, ..User::default() });
    Write { writer, target, namespace, old_bytes, bytes }
}

fn rewrite<'a>(user: &str, namespace: &'a str, bytes: u64) -> Write<'a> {
    write(user, Target::Other, namespace, Some(bytes), bytes)
}

async fn passes_at_once(guard: &Guard, write: Write<'_>) -> bool {
    let began = Instant::now();
    guard.admit(write).await.is_ok() && began.elapsed().is_zero()
}

#[tokio::test(start_paused = true)]
async fn a_loop_is_slowed_to_the_rate_and_nobody_else_is() {
    let (guard, _) = guard(0);
    let began = Instant::now();
    let mut written = 0;
    while began.elapsed() < Duration::from_secs(600) {
        // Further service accounts bring no further bytes.
        guard.admit(rewrite(&format!("{TENANT}{written}"), "tenant", LARGE)).await.unwrap();
        written += LARGE;
        assert!(written > 240 << 20 || began.elapsed().is_zero(), "a bulk install is not delayed");
        assert!(written < (258 + 4 * 600) << 20);
    }
    assert!(written > (240 + 4 * 600) << 20);
    assert!(passes_at_once(&guard, write(TENANT, Target::Lease, "tenant", Some(500), 500)).await);
    for (user, namespace) in [("alice", "tenant"), (CONTROLLER, "tenant"), ("system:serviceaccount:a:b", "a")] {
        assert!(passes_at_once(&guard, rewrite(user, namespace, LARGE)).await, "{user}");
    }

    let results = join_all((0..150).map(|_| guard.admit(rewrite(TENANT, "tenant", LARGE)))).await;
    let refused: Vec<Status> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!((refused.len(), refused[0].code), (11, 429));
    // The delay that the refusal names is what is tested. The clock is paused.
    tokio::time::sleep(Duration::from_secs(refused[0].details["retryAfterSeconds"].as_u64().unwrap())).await;
    assert!(passes_at_once(&guard, rewrite(TENANT, "tenant", LARGE)).await);
}

#[tokio::test(start_paused = true)]
async fn a_large_write_gets_its_turn_among_small_ones() {
    let guard = Arc::new(guard(0).0);
    guard.admit(rewrite(TENANT, "tenant", QUOTA / 8)).await.unwrap();
    for guard in vec![guard.clone(); 10] {
        tokio::spawn(async move { while guard.admit(rewrite(TENANT, "tenant", 150_000)).await.is_ok() {} });
    }
    let began = Instant::now();
    for _ in 0..10 {
        guard.admit(rewrite(TENANT, "tenant", LARGE)).await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_secs(10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn requests_in_progress_cause_no_shortage() {
    let pool = Arc::new(budget::Pool::new(2, 250 << 20));
    let _lists = pool.account.charge((pool.id("reader"), budget::Purpose::Output), 400 << 20);
    for (percent, is_charged) in [(79, false), (80, true)] {
        let (guard, _) = guard_with_memory(percent);
        let create = Box::pin(async move { guard.admit(write("alice", Target::Other, "shop", None, 300)).await });
        let charged = budget::Budget::new(&pool, pool.id(()), budget::Purpose::Write).run(create, || {}).await;
        assert_eq!(charged.unwrap().unwrap() > 0, is_charged);
    }

    // Nor do they end one.
    let (guard, _) = guard_with_memory(70);
    let large = || write("alice", Target::Other, "shop", None, LARGE);
    for _ in 0..5 {
        guard.admit(large()).await.unwrap();
    }
    let create = Box::pin(async move { guard.admit(large()).await });
    let refused = budget::Budget::new(&pool, pool.id(()), budget::Purpose::Write).run(create, || {}).await;
    assert_eq!(refused.unwrap().unwrap_err().code, 403);
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_refused_in_the_busy_namespace_only_and_never_waits() {
    let (guard, _) = guard(0);
    let began = Instant::now();
    let results = join_all((0..400).map(|_| guard.admit(rewrite(CONTROLLER, "tenant", LARGE)))).await;
    assert_eq!(results[399].as_ref().unwrap_err().code, 429);
    assert!(began.elapsed().is_zero());
    assert!(passes_at_once(&guard, rewrite(CONTROLLER, "shop", LARGE)).await);
    assert!(passes_at_once(&guard, write("system:node:a", Target::Subresource, "tenant", Some(3000), 4000)).await);
}

#[tokio::test(start_paused = true)]
async fn a_full_store_takes_what_deletion_and_the_nodes_need() {
    // As after the quota was lowered.
    let (guard, live) = guard(5 * QUOTA);
    let refused = [
        write("alice", Target::Other, "shop", None, 300),
        write("alice", Target::Other, "shop", Some(300), LARGE),
        write(TENANT, Target::Lease, "tenant", None, LARGE),
        write(TENANT, Target::Subresource, "tenant", Some(300), LARGE),
        write(CONTROLLER, Target::Other, "tenant", None, 3000),
    ];
    for write in refused.clone() {
        let status = guard.admit(write.clone()).await.expect_err(&format!("{write:?}"));
        assert!(status.message.starts_with("etcdserver: mvcc: database space exceeded: "), "{status}");
    }
    let lease = write(TENANT, Target::Lease, "tenant", None, 8192);
    let taken = join_all((0..5000).map(|_| guard.admit(lease.clone()))).await.iter().flatten().count();
    assert_eq!(taken * 8192, 16 << 20);
    for write in [
        write(TENANT, Target::Lease, "tenant", Some(500), 500),
        write(TENANT, Target::Other, "tenant", Some(LARGE), LARGE - 20),
        write("system:node:a", Target::Subresource, "tenant", Some(3000), 30_000),
        write("system:node:a", Target::Lease, "kube-node-lease", None, 500),
        write("system:node:a", Target::Node, "", Some(3000), 30_000),
        write("system:node:a", Target::Other, "", None, 2000),
        write("system:apiserver", Target::Other, "kube-system", None, 30_000),
        write("alice", Target::Lease, "shop", None, 500),
        write("alice", Target::Join, "kube-system", None, 900),
        write("system:bootstrap:abcdef", Target::Join, "", None, 2000),
        write("alice", Target::Other, "shop", Some(3000), 3200),
    ] {
        assert!(passes_at_once(&guard, write.clone()).await, "{write:?}");
    }
    live.store(QUOTA - 1, Relaxed);
    for write in refused {
        guard.admit(write).await.unwrap();
    }
    live.store(QUOTA, Relaxed);
    guard.admit(lease).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn many_namespaces_share_one_reserve() {
    let (guard, _) = guard(QUOTA);
    let mut taken = 0;
    for number in 0..20_000 {
        let namespace = number.to_string();
        taken += u64::from(guard.admit(write("alice", Target::Lease, &namespace, None, 16 << 10)).await.is_ok());
    }
    assert_eq!(taken * (16 << 10), QUOTA / 8);
}

#[tokio::test(start_paused = true)]
async fn the_components_keep_up_with_fifty_large_pods_a_second_in_one_namespace() {
    let (guard, _) = guard(0);
    for _ in 0..600 {
        guard.admit(rewrite(CONTROLLER, "batch", 50 * 8 * 8192)).await.unwrap();
        tokio::time::advance(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn short_memory_stops_the_namespace_that_grows_and_no_other() {
    let (guard, percent) = guard_with_memory(59);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 2000);
    percent.store(60, Relaxed);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 1000);
    for _ in 0..3 {
        tokio::time::advance(Duration::from_secs(600)).await;
        assert_eq!((pods_taken(&guard, "tenant", 1).await, pods_taken(&guard, "shop", 900).await), (0, 900));
    }
    guard.memory.lock().release("tenant", 10 * 4096);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 10);
    percent.store(59, Relaxed);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 2000);
}

/// A guard with memory, its percentage, and the store's live data.
fn guard_with_memory_and_store(percent: u64, live: u64) -> (Guard, Arc<AtomicU64>, Arc<AtomicU64>) {
    let (guard, percent) = guard_with_memory(percent);
    let live = Arc::new(AtomicU64::new(live));
    (Guard { store: live.clone(), ..guard }, percent, live)
}

#[tokio::test(start_paused = true)]
async fn deleting_objects_ends_the_refusals_although_the_memory_stays_resident() {
    let (guard, percent, live) = guard_with_memory_and_store(60, 100 << 20);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 1000);
    percent.store(83, Relaxed);
    live.store(1 << 20, Relaxed);
    assert_eq!((pods_taken(&guard, "tenant", 2000).await, pods_taken(&guard, "shop", 1).await), (1000, 1));
    percent.store(90, Relaxed);
    assert_eq!(pods_taken(&guard, "shop", 1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_counts_once_through_whichever_server_it_goes() {
    let (guard, _, live) = guard_with_memory_and_store(60, 100 << 20);
    assert_eq!(pods_taken(&guard, "tenant", 2000).await, 1000);
    for is_through_this_server in [false, true] {
        live.fetch_sub(10 * 4096, Relaxed);
        if is_through_this_server {
            guard.memory.lock().release("tenant", 10 * 4096);
        }
        assert_eq!(pods_taken(&guard, "tenant", 2000).await, 10);
    }
    // What others create and delete again makes no room.
    let before = live.fetch_add(LARGE, Relaxed);
    assert_eq!(pods_taken(&guard, "tenant", 1).await, 0);
    live.store(before, Relaxed);
    assert_eq!(pods_taken(&guard, "tenant", 1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_grows_and_shrinks_does_not_use_up_the_allowance() {
    let (guard, _) = guard_with_memory(60);
    for _ in 0..20 {
        assert_eq!(guard.admit(write("alice", Target::Other, "shop", Some(0), LARGE)).await.unwrap(), LARGE);
        assert_eq!(guard.admit(write("alice", Target::Other, "shop", Some(LARGE), 0)).await.unwrap(), 0);
    }
    assert_eq!(pods_taken(&guard, "shop", 2000).await, 1000);
    // The growth of a status is not charged, so its shrinking frees nothing.
    guard.admit(write(CONTROLLER, Target::Subresource, "shop", Some(LARGE), 0)).await.unwrap();
    assert_eq!(pods_taken(&guard, "shop", 1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn full_memory_takes_only_what_a_cure_and_the_nodes_need() {
    let (guard, _) = guard_with_memory(90);
    let status = guard.admit(write("alice", Target::Other, "shop", None, 300)).await.unwrap_err();
    assert!(status.code == 403 && status.message.contains("it uses 900 of 1000 MiB"), "{status}");
    for write in [
        write(TENANT, Target::Subresource, "tenant", Some(3000), 3300),
        write(TENANT, Target::Other, "tenant", Some(LARGE), LARGE),
        write(CONTROLLER, Target::Event, "tenant", None, 900),
        write(CONTROLLER, Target::Other, "kube-system", None, 4000),
        write("system:node:a", Target::Subresource, "tenant", Some(3000), 30_000),
        write("system:node:a", Target::Node, "", None, 30_000),
        write("system:node:a", Target::Other, "", None, 2000),
    ] {
        assert!(passes_at_once(&guard, write.clone()).await, "{write:?}");
    }
}
