//! What a member takes: memory at rest, and room on the disk for what is written.

use std::os::unix::fs::MetadataExt as _;

use futures::{StreamExt as _, stream};
use proto::etcdserverpb::{PutRequest, kv_client::KvClient};
use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};
use tonic::transport::Channel;

use crate::member::{self, Member};

const MIB: u64 = 1 << 20;
/// The log's files are made whole, and two are kept for later.
const LOG_FILE_BYTES: u64 = 64 * MIB;

#[test]
fn a_member_at_rest_takes_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = member::free_ports();
    for start in ["first", "second"] {
        let member = Member::start_on(dir.path(), client, peer, &[]);
        let resident = member.resident_bytes() as u64;
        assert!(resident < 45 * MIB, "{start} start: {} KiB", resident >> 10);
        assert_eq!(member.stop(), Some(0));
    }
}

#[tokio::test]
async fn large_values_and_frequent_snapshots_take_twice_their_size_on_the_disk() {
    const VALUES: u64 = 3000;
    const VALUE_BYTES: u64 = 30_000;
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--snapshot-count=100"]);
    let kv = KvClient::new(Channel::from_shared(member.endpoint()).unwrap().connect().await.unwrap());
    let puts = stream::iter(0..VALUES).map(|i| {
        let mut kv = kv.clone();
        let mut value = vec![0; VALUE_BYTES as usize];
        StdRng::seed_from_u64(i).fill_bytes(&mut value);
        let put = PutRequest { key: format!("{i}").into(), value: value.into(), ..PutRequest::default() };
        async move { kv.put(put).await.unwrap() }
    });
    puts.buffer_unordered(32).for_each(|_| async {}).await;

    let io = std::fs::read_to_string(format!("/proc/{}/io", member.process_id())).unwrap();
    let written: u64 = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap();
    assert!(written < 4 * VALUES * VALUE_BYTES, "{} MiB are written", written / MIB);
    let files = walkdir::WalkDir::new(dir.path()).into_iter().filter_map(|file| file.ok()?.metadata().ok());
    let taken: u64 = files.map(|file| file.blocks() * 512).sum();
    assert!(taken < 2 * VALUES * VALUE_BYTES + 3 * LOG_FILE_BYTES, "{} MiB are taken", taken / MIB);
}
