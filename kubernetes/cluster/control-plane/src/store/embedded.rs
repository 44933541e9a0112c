//! The embedded store: a Pintle member in this process, which listens on Unix sockets in the data directory.

use std::{fmt, fs::DirBuilder, os::unix::fs::DirBuilderExt as _, sync::Arc};

use anyhow::Context as _;
use apiserver::StoreSpace;
use client::{LocalCall, LocalKv, LocalStream, LocalWatch, pb};
use cluster_config::data_dir::DataDir;
use proto::{ClusterId, MemberId};
use server::{config::Config, embedded::EmbeddedKv, flags::Flags, identity::Identity, member::Mode, start};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::LocalStore;
use crate::membership::protocol::Admission;

pub(crate) const MEMBER_NAME: &str = "rudder";

/// The peer URL of a member that has never had another. Its ids are derived from it.
pub(crate) fn lone_peer_url(data_dir: &DataDir) -> String {
    format!("unix://{}", data_dir.store_peer_socket().display())
}

/// The flags that every run of the store has.
pub(crate) fn base_arguments(data_dir: &DataDir) -> Vec<String> {
    let client = data_dir.store_endpoint();
    let peer = lone_peer_url(data_dir);
    let [authority, server, client_identity] = data_dir.store_tls().map(|path| path.display().to_string());
    vec![
        format!("--name={MEMBER_NAME}"),
        format!("--data-dir={}", data_dir.store().display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls=unixs://{}", data_dir.store_peer_socket().display()),
        // These three matter only to a new cluster. Afterwards the store's log has the members and their URLs.
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster={MEMBER_NAME}={peer}"),
        format!("--initial-cluster-state={}", if data_dir.has_store() { "existing" } else { "new" }),
        format!("--peer-trusted-ca-file={authority}"),
        "--peer-client-cert-auth".to_owned(),
        format!("--peer-cert-file={server}"),
        format!("--peer-key-file={server}"),
        format!("--peer-client-cert-file={client_identity}"),
        format!("--peer-client-key-file={client_identity}"),
        // Several servers may join at once, and an interrupted join must not block the next.
        "--max-learners=8".to_owned(),
    ]
}

/// Makes the empty store that of the member which the cluster has added. The leader then sends it everything else.
pub(crate) fn adopt(data_dir: &DataDir, admission: &Admission) -> anyhow::Result<()> {
    let path = data_dir.store_identity();
    if let Some(directory) = path.parent() {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.with_context(|| directory.display().to_string())?;
    }
    let member = MemberId(admission.member);
    let cluster = ClusterId(admission.cluster);
    Ok(Identity { member, cluster, name: MEMBER_NAME.into(), has_log: false }.write(&path)?)
}

/// The API server's way to the member, which costs less than gRPC over the socket.
struct Direct(EmbeddedKv);

impl fmt::Debug for Direct {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("the embedded store")
    }
}

impl LocalKv for Direct {
    fn range(&self, request: pb::RangeRequest) -> LocalCall<'_, pb::RangeResponse> {
        // The API server chooses a page's number of keys before it knows their size, and follows `more`.
        const PAGE_BYTES: usize = 4 << 20;
        Box::pin(self.0.page(request, PAGE_BYTES))
    }

    fn txn(&self, request: pb::TxnRequest) -> LocalCall<'_, pb::TxnResponse> {
        Box::pin(self.0.txn(request))
    }
}

impl LocalWatch for Direct {
    fn watch(&self, request: Request<LocalStream<pb::WatchRequest>>) -> Result<LocalStream<pb::WatchResponse>, Status> {
        self.0.watch(request)
    }
}

impl StoreSpace for Direct {
    fn live_and_quota_bytes(&self) -> Option<(u64, u64)> {
        self.0.space().map(|space| (space.live_bytes, space.quota_bytes))
    }
}

/// Runs until `stop` or the member's removal, and signals `ready` once requests are served.
pub async fn run(
    arguments: Vec<String>,
    ready: oneshot::Sender<Arc<dyn LocalStore>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let flags = Flags::read(arguments, std::iter::empty())?;
    let config = Config::from_flags(&flags)?;
    let ready = move |kv: EmbeddedKv| {
        // The receiver is gone if the start was cancelled.
        let _ = ready.send(Arc::new(Direct(kv)));
    };
    start::run(config, Mode::Managed, ready, Some(stop)).await
}
