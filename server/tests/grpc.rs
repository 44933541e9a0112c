//! How gRPC requests reach their methods.

use std::io::Read as _;

use flate2::{Compression, bufread::GzEncoder};
use http_body_util::Full;
use prost::Message as _;
use prost_reflect::DescriptorPool;
use proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use tonic::{Code, Status, body::Body, transport::Channel};
use tower::ServiceExt as _;

use crate::member::Member;

async fn connect(member: &Member) -> Channel {
    Channel::from_shared(member.endpoint()).unwrap().connect().await.unwrap()
}

/// The status in the response's headers, which only a call that fails at once has.
async fn refusal(channel: &Channel, path: &str, encoding: &str, body: Vec<u8>) -> Option<Code> {
    let request =
        http::Request::post(path).header("content-type", "application/grpc").header("grpc-encoding", encoding);
    let request = request.body(Body::new(Full::new(bytes::Bytes::from(body)))).unwrap();
    Status::from_header_map(channel.clone().oneshot(request).await.unwrap().headers()).map(|status| status.code())
}

#[tokio::test]
async fn every_method_of_the_api_is_served_and_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &[]);
    let channel = connect(&member).await;
    // An invalid message gets as far as the method's decoder, and changes nothing.
    let call = async |path: String| refusal(&channel, &path, "identity", vec![0, 0, 0, 0, 1, 0xff]).await;
    for service in DescriptorPool::decode(proto::FILE_DESCRIPTOR_SET).unwrap().services() {
        for method in service.methods() {
            let expected = (!method.is_client_streaming()).then_some(Code::Internal);
            assert_eq!(
                call(format!("/{}/{}", service.full_name(), method.name())).await,
                expected,
                "{}",
                method.name()
            );
        }
        assert_eq!(call(format!("/{}/Other", service.full_name())).await, Some(Code::Unimplemented));
    }
}

#[tokio::test]
async fn a_request_may_be_compressed_with_gzip() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &[]);
    let channel = connect(&member).await;
    let put = async |encoding: &str, bytes: usize| {
        let put = PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() }.encode_to_vec();
        let mut message = Vec::new();
        GzEncoder::new(&put[..], Compression::fast()).read_to_end(&mut message).unwrap();
        let body = [&[1][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
        refusal(&channel, "/etcdserverpb.KV/Put", encoding, body).await
    };
    assert_eq!(put("gzip", 100_000).await, None);
    assert_eq!(put("gzip", 3 << 20).await, Some(Code::ResourceExhausted));
    assert_eq!(put("snappy", 1).await, Some(Code::Unimplemented));
    let found = KvClient::new(channel).range(RangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    assert_eq!(found.get_ref().kvs[0].value, vec![7; 100_000]);
}

#[tokio::test]
async fn zero_concurrent_streams_means_no_limit() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--max-concurrent-streams=0"]);
    let mut kv = KvClient::new(connect(&member).await);
    let put = kv.put(PutRequest { key: "k".into(), ..Default::default() });
    tokio::time::timeout(std::time::Duration::from_secs(30), put).await.unwrap().unwrap();
}
