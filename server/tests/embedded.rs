//! The calls of a member that runs as a part of another program.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op, watch_request,
};
use server::{config::Config, embedded::EmbeddedKv, flags::Flags, start};
use tokio::{sync::oneshot, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request};

async fn put(member: &EmbeddedKv, value: &'static str) -> i64 {
    let put = PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    member.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap().into_inner().header.unwrap().revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_has_past_and_new_events_and_ends_with_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let arguments = format!(
        "--name=a --data-dir={path}/data --listen-client-urls=unix://{path}/c --advertise-client-urls=unix://{path}/c \
         --listen-peer-urls=unix://{path}/p --initial-advertise-peer-urls=unix://{path}/p \
         --initial-cluster=a=unix://{path}/p"
    );
    let flags = Flags::read(arguments.split(' ').map(str::to_owned), std::iter::empty()).unwrap();
    let ((ready, is_ready), stop) = (oneshot::channel(), CancellationToken::new());
    let run = start::run_embedded(Config::from_flags(&flags).unwrap(), |member| drop(ready.send(member)), stop.clone());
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
        let (new, old) = (event.kv.unwrap(), event.prev_kv.unwrap());
        assert_eq!((new.mod_revision, &*new.value, &*old.value), (revision, &b"new"[..], &b"old"[..]));
        let read = member.range(RangeRequest { key: "key".into(), ..RangeRequest::default() }).await;
        assert_eq!(read.unwrap().into_inner().kvs, [new]);

        stop.cancel();
        assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    };
    let (ended, ()) = timeout(Duration::from_secs(60), async { tokio::join!(run, calls) }).await.unwrap();
    ended.unwrap();
}
