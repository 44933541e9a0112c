use std::{sync::Arc, time::Duration};

use api_client::{Client, LeaderLease, LeaseTimings, unique_identity};
use http::Method;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{client, ok, status};

const MINUTE: Duration = Duration::from_secs(60);

type Stored = Arc<Mutex<Value>>;

/// What goes wrong for one candidate.
#[derive(Default)]
struct Faults {
    /// The next writes are refused with these codes.
    refusals: Vec<u16>,
    /// Between storing a write and responding to it.
    delay: Duration,
    unreachable: bool,
}

fn server(stored: Stored, faults: Arc<Mutex<Faults>>) -> Client {
    client(move |request| {
        let stored = stored.clone();
        let faults = faults.clone();
        async move {
            if faults.lock().unreachable {
                std::future::pending::<()>().await;
            }
            if request.method() == Method::GET {
                let lease = stored.lock();
                return Ok(if lease.is_null() { status(404) } else { ok(&lease) });
            }
            let mut lease: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
            if let Some(code) = faults.lock().refusals.pop() {
                return Ok(status(code));
            }
            let version = stored.lock()["metadata"]["resourceVersion"].clone();
            if lease["metadata"]["resourceVersion"] != version {
                return Ok(status(409));
            }
            lease["metadata"]["resourceVersion"] = format!("{}1", version.as_str().unwrap_or("")).into();
            stored.lock().clone_from(&lease);
            let delay = faults.lock().delay;
            sleep(delay).await;
            Ok(ok(&lease))
        }
    })
}

fn candidate(stored: &Stored) -> (LeaderLease, Arc<Mutex<Faults>>) {
    let faults = Arc::<Mutex<Faults>>::default();
    (LeaderLease::new(server(stored.clone(), faults.clone()), "a", "lease", &unique_identity("host")), faults)
}

#[tokio::test(start_paused = true)]
async fn one_of_two_on_a_host_leads_until_it_releases() {
    let stored = Stored::default();
    let [(mut first, _), (mut second, _)] = [(); 2].map(|()| candidate(&stored));
    first.acquire().await;
    tokio::select! {
        () = first.hold() => panic!("the leader gave up"),
        _ = second.acquire() => panic!("both lead"),
        () = sleep(MINUTE) => {}
    }
    first.release().await;
    timeout(Duration::from_secs(1), second.acquire()).await.unwrap();
    assert_eq!(stored.lock()["spec"]["leaseTransitions"], 1);
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_are_repeated_until_the_deadline() {
    let (mut lease, faults) = candidate(&Stored::default());
    lease.acquire().await;
    faults.lock().refusals = vec![409, 500, 409];
    assert!(timeout(MINUTE + Duration::from_secs(1), lease.hold()).await.is_err());
    lease.acquire().await;
    faults.lock().refusals = vec![409; 100];
    let began = Instant::now();
    lease.hold().await;
    assert_eq!(began.elapsed(), Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_stops_before_the_next_one_starts() {
    let stored = Stored::default();
    let [(mut first, faults), (mut second, _)] = [(); 2].map(|()| candidate(&stored));
    // The time that the response takes counts against the leader.
    faults.lock().delay = Duration::from_secs(9);
    let began = Instant::now();
    let leader = async {
        first.acquire().await;
        faults.lock().unreachable = true;
        first.hold().await;
        began.elapsed()
    };
    let successor = async {
        sleep(Duration::from_millis(1)).await;
        second.acquire().await;
        began.elapsed()
    };
    let (stopped, started) = tokio::join!(leader, successor);
    assert_eq!(stopped, Duration::from_secs(10));
    assert!((15..18).contains(&started.as_secs()), "{started:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_stops_when_it_sees_another_holder() {
    let stored = Stored::default();
    let (mut lease, _) = candidate(&stored);
    lease.acquire().await;
    stored.lock()["spec"]["holderIdentity"] = "other".into();
    timeout(Duration::from_secs(3), lease.hold()).await.unwrap();
    lease.release().await;
    assert_eq!(stored.lock()["spec"]["holderIdentity"], "other");
}

#[tokio::test(start_paused = true)]
async fn timings_are_checked_and_used() {
    let timings = |millis: [u64; 3]| {
        let [lease, deadline, retry] = millis.map(Duration::from_millis);
        LeaseTimings::new(lease, deadline, retry)
    };
    for (millis, flag) in [([10, 10, 2], "lease-duration"), ([15, 10, 9], "renew-deadline"), ([15, 10, 0], "retry")] {
        assert!(timings(millis).unwrap_err().to_string().starts_with(&format!("--leader-elect-{flag}")));
    }
    let stored = Stored::default();
    let (lease, faults) = candidate(&stored);
    let mut lease = lease.with_timings(timings([60_500, 40_000, 7_000]).unwrap());
    lease.acquire().await;
    assert_eq!(stored.lock()["spec"]["leaseDurationSeconds"], 61);
    faults.lock().refusals = vec![500; 100];
    let began = Instant::now();
    lease.hold().await;
    assert_eq!((began.elapsed(), faults.lock().refusals.len()), (Duration::from_secs(40), 95));
}
