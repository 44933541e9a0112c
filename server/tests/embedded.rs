//! The calls of a member that runs as a part of another program.

use std::{path::Path, process::Command, time::Duration};

use futures::{StreamExt as _, stream};
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op, watch_request,
};
use server::{config::Config, embedded::EmbeddedKv, flags::Flags, member::Mode, start};
use tokio::{
    sync::oneshot,
    time::{self, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Status};

const QUOTA: u64 = 4_000_000;

fn config(dir: &Path, state: &str) -> Config {
    let path = dir.display();
    let arguments = format!(
        "--name=a --data-dir={path}/data --listen-client-urls=unix://{path}/c --advertise-client-urls=unix://{path}/c \
         --listen-peer-urls=unix://{path}/p --initial-advertise-peer-urls=unix://{path}/p \
         --initial-cluster=a=unix://{path}/p --initial-cluster-state={state} --quota-backend-bytes={QUOTA}"
    );
    let flags = Flags::read(arguments.split(' ').map(str::to_owned), std::iter::empty()).unwrap();
    Config::from_flags(&flags).unwrap()
}

async fn put(member: &EmbeddedKv, value: &'static str) -> i64 {
    try_put(member, "key", value.into()).await.unwrap()
}

async fn try_put(member: &EmbeddedKv, key: &'static str, value: Vec<u8>) -> Result<i64, Status> {
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    Ok(member.txn(TxnRequest { success, ..TxnRequest::default() }).await?.into_inner().header.unwrap().revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_has_past_and_new_events_and_ends_with_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let (ready, is_ready) = oneshot::channel();
    let stop = CancellationToken::new();
    let run =
        start::run(config(dir.path(), "new"), Mode::Standalone, |member| drop(ready.send(member)), Some(stop.clone()));
    let calls = async {
        let member: EmbeddedKv = is_ready.await.unwrap();
        let start_revision = put(&member, "old").await;
        let create = WatchCreateRequest { key: "key".into(), start_revision, prev_kv: true, ..Default::default() };
        let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        let mut responses = member.watch(Request::new(stream::iter([Ok(create)]).boxed())).unwrap();
        assert!(responses.next().await.unwrap().unwrap().created);
        assert_eq!(responses.next().await.unwrap().unwrap().events[0].kv.as_ref().unwrap().value, "old");

        let revision = put(&member, "new").await;
        let event = responses.next().await.unwrap().unwrap().events.remove(0);
        let new = event.kv.unwrap();
        let old = event.prev_kv.unwrap();
        assert_eq!((new.mod_revision, &*new.value, &*old.value), (revision, &b"new"[..], &b"old"[..]));
        let read = member.range(RangeRequest { key: "key".into(), ..RangeRequest::default() }).await;
        assert_eq!(read.unwrap().into_inner().kvs, [new]);

        stop.cancel();
        assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    };
    let (ended, ()) = timeout(Duration::from_secs(60), async { tokio::join!(run, calls) }).await.unwrap();
    ended.unwrap();
}

#[tokio::test]
async fn a_managed_member_clears_an_old_alarm_and_compacts_by_size() {
    let dir = tempfile::tempdir().unwrap();
    let large = || vec![7; 900_000];
    let (ready, is_ready) = oneshot::channel();
    let stop = CancellationToken::new();
    let run =
        start::run(config(dir.path(), "new"), Mode::Standalone, |member| drop(ready.send(member)), Some(stop.clone()));
    let fill = async {
        let member: EmbeddedKv = is_ready.await.unwrap();
        while try_put(&member, "busy", large()).await.is_ok() {}
        assert_eq!(try_put(&member, "key", vec![]).await.unwrap_err().code(), Code::ResourceExhausted);
        assert_eq!(member.space(), None);
        stop.cancel();
    };
    timeout(Duration::from_secs(60), async { tokio::join!(run, fill) }).await.unwrap().0.unwrap();

    // The first member's tasks may still hold its files.
    let copy = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-a").arg(dir.path().join("data")).arg(copy.path()).status().unwrap().success());
    let (ready, is_ready) = oneshot::channel();
    let stop = CancellationToken::new();
    let run = start::run(
        config(copy.path(), "existing"),
        Mode::Managed,
        |member| drop(ready.send(member)),
        Some(stop.clone()),
    );
    let calls = async {
        let member: EmbeddedKv = is_ready.await.unwrap();
        let mut revisions = Vec::new();
        for _ in 0..3 * QUOTA / 900_000 {
            revisions.push(try_put(&member, "busy", large()).await.unwrap());
        }
        assert_eq!(member.space().unwrap().live_bytes / 100_000, 9);
        let read =
            async |revision| member.range(RangeRequest { key: "busy".into(), revision, ..Default::default() }).await;
        // History is kept for 30 s after the member has noted its revision, however large it is. The clock skips that
        // time only: the compaction would time out if the clock ran ahead of the disk.
        for seconds in [2, 30] {
            time::pause();
            time::advance(Duration::from_secs(seconds)).await;
            time::resume();
            time::sleep(Duration::from_millis(10)).await;
        }
        while read(revisions[revisions.len() - 2]).await.is_ok() {
            time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(read(revisions[0]).await.unwrap_err().code(), Code::OutOfRange);
        assert_eq!(read(0).await.unwrap().into_inner().kvs[0].value, large());
        for key in ["a", "b", "c", "d"] {
            assert!(!member.space().unwrap().is_full());
            try_put(&member, key, large()).await.unwrap();
        }
        assert!(member.space().unwrap().is_full());
        try_put(&member, "a", vec![]).await.unwrap();
        assert!(!member.space().unwrap().is_full());
        stop.cancel();
    };
    timeout(Duration::from_secs(120), async { tokio::join!(run, calls) }).await.unwrap().0.unwrap();
}
