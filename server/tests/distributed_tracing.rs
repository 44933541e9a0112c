//! Spans reach a collector.

use std::{path::Path, time::Duration};

use futures::stream;
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, kv_client::KvClient,
    lease_client::LeaseClient, request_op, watch_client::WatchClient, watch_request::RequestUnion,
};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, transport::Channel};

use crate::member::{Member, free_ports};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";
const PATIENCE: Duration = Duration::from_secs(30);

struct Collector(mpsc::Sender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).await.unwrap();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn attribute(attributes: &[KeyValue], key: &str) -> Option<Value> {
    attributes.iter().find(|attribute| attribute.key == key)?.value.clone()?.value
}

fn in_trace<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("traceparent", format!("00-{TRACE}-{PARENT}-01").parse().unwrap());
    request
}

/// The span's name and attributes, as in `put key=a`.
fn describe(span: &Span) -> String {
    let describe_attribute = |pair: &KeyValue| match pair.value.clone().unwrap().value.unwrap() {
        Value::StringValue(text) => format!(" {}={text}", pair.key),
        Value::IntValue(number) => format!(" {}={number}", pair.key),
        Value::BoolValue(flag) => format!(" {}={flag}", pair.key),
        other => panic!("{other:?}"),
    };
    span.name.clone() + &span.attributes.iter().map(describe_attribute).collect::<String>()
}

/// A member that sends its spans to a collector.
struct Traced {
    member: Member,
    channel: Channel,
    exported: mpsc::Receiver<ExportTraceServiceRequest>,
}

impl Traced {
    async fn start(dir: &Path) -> Traced {
        let [port] = free_ports();
        let (sender, exported) = mpsc::channel(16);
        let collector = tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
        tokio::spawn(collector.serve(([127, 0, 0, 1], port).into()));
        let member = Member::start(
            dir,
            &[
                "--enable-distributed-tracing",
                &format!("--distributed-tracing-address=127.0.0.1:{port}"),
                "--distributed-tracing-service-name=of-a-test",
                "--distributed-tracing-instance-id=one",
            ],
        );
        let channel = Channel::from_shared(member.endpoint()).unwrap().connect().await.unwrap();
        Traced { member, channel, exported }
    }
}

/// Waits for at least `count` spans.
async fn receive(mut exported: mpsc::Receiver<ExportTraceServiceRequest>, count: usize) -> Vec<Span> {
    let mut all = Vec::new();
    while all.len() < count {
        let request = tokio::time::timeout(PATIENCE, exported.recv()).await.unwrap().unwrap();
        let spans = &request.resource_spans[0];
        let resource = &spans.resource.as_ref().unwrap().attributes;
        assert_eq!(attribute(resource, "service.name"), Some(Value::StringValue("of-a-test".into())));
        assert_eq!(attribute(resource, "service.instance.id"), Some(Value::StringValue("one".into())));
        all.extend_from_slice(&spans.scope_spans[0].spans);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_a_span_of_the_trace_that_it_names() {
    let dir = tempfile::tempdir().unwrap();
    let traced = Traced::start(dir.path()).await;
    let mut kv = KvClient::new(traced.channel.clone());
    // In no trace: with a rate of 0 it is not sampled.
    kv.range(RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    kv.put(in_trace(PutRequest { key: "a".into(), ..Default::default() })).await.unwrap();
    // The last spans go out before the process ends.
    assert_eq!(tokio::task::spawn_blocking(|| traced.member.stop()).await.unwrap(), Some(0));

    let spans = receive(traced.exported, 2).await;
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["put", "etcdserverpb.KV/Put"]);
    let call = &spans[1];
    assert_eq!(hex::encode(&call.trace_id), TRACE);
    assert_eq!(hex::encode(&call.parent_span_id), PARENT);
    assert_eq!(attribute(&call.attributes, "rpc.method"), Some(Value::StringValue("Put".into())));
    assert_eq!(attribute(&call.attributes, "rpc.grpc.status_code"), Some(Value::IntValue(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_span_below_the_call_says_what_was_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let traced = Traced::start(dir.path()).await;
    let mut kv = KvClient::new(traced.channel.clone());
    let mut lease = LeaseClient::new(traced.channel.clone());

    lease.lease_grant(in_trace(LeaseGrantRequest { id: 7, ttl: 600 })).await.unwrap();
    let put = PutRequest { key: b"a\xff".to_vec().into(), value: "secret".into(), lease: 7, ..Default::default() };
    kv.put(in_trace(put.clone())).await.unwrap();
    let range = RangeRequest { key: "a".into(), range_end: "b".into(), limit: 3, revision: 2, ..Default::default() };
    kv.range(in_trace(range.clone())).await.unwrap();
    kv.range_stream(in_trace(range.clone())).await.unwrap().into_inner().message().await.unwrap();
    let success = [request_op::Request::RequestRange(range), request_op::Request::RequestPut(put)];
    let success = success.map(|request| RequestOp { request: Some(request) }).into();
    let compare = vec![Compare { key: "c".into(), ..Default::default() }];
    kv.txn(in_trace(TxnRequest { compare, success, failure: vec![] })).await.unwrap();
    kv.delete_range(in_trace(DeleteRangeRequest { key: "d".into(), ..Default::default() })).await.unwrap();
    kv.compact(in_trace(CompactionRequest { revision: 2, physical: true })).await.unwrap();
    let renewals = stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    lease.lease_keep_alive(in_trace(renewals)).await.unwrap().into_inner().message().await.unwrap();
    lease.lease_revoke(in_trace(LeaseRevokeRequest { id: 7 })).await.unwrap();
    let create = WatchCreateRequest { key: "w".into(), start_revision: 3, prev_kv: true, ..Default::default() };
    let requests = stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
    let mut watch = WatchClient::new(traced.channel.clone());
    watch.watch(in_trace(requests)).await.unwrap().into_inner().message().await.unwrap();

    let expected = [
        "etcdserverpb.KV/Compact: compact is_physical=true rev=2",
        "etcdserverpb.KV/DeleteRange: delete_range range_begin=d range_end=",
        "etcdserverpb.KV/Put: put key=a\u{fffd}",
        "etcdserverpb.KV/Range: range range_begin=a range_end=b rev=2 limit=3 count_only=false keys_only=false",
        "etcdserverpb.KV/RangeStream: range_streaming range_begin=a range_end=b rev=2 limit=3 count_only=false \
         keys_only=false",
        "etcdserverpb.KV/Txn: txn compare_first_key=c success_first_key=a success_first_type=range \
         success_first_lease=7 compare_len=1 success_len=2 failure_len=0 read_only=false",
        "etcdserverpb.Lease/LeaseGrant: lease_grant id=7 ttl=600",
        "etcdserverpb.Lease/LeaseKeepAlive: lease_renew id=7",
        "etcdserverpb.Lease/LeaseRevoke: lease_revoke id=7",
        "etcdserverpb.Watch/Watch: watch key=w range_end= start_rev=3 progress_notify=false prev_kv=true fragment=false",
    ];
    let spans = receive(traced.exported, 2 * expected.len()).await;
    let below_its_call = |span: &Span| {
        let call = spans.iter().find(|call| call.span_id == span.parent_span_id)?;
        Some(format!("{}: {}", call.name, describe(span)))
    };
    let mut found: Vec<String> = spans.iter().filter_map(below_its_call).collect();
    found.sort();
    assert_eq!(found, expected);
}
