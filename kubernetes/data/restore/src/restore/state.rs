//! Checks a restored state, and removes from it what belongs to the former servers or must not come back.

use anyhow::{Context as _, ensure};
use backup::{collection::each_key, stored::CLUSTER_KEY};
use client::Keys;
use control_plane::membership::{
    identity::{LINEAGE_KEY, PROMOTED_KEY},
    servers, token,
};
use credentials::encryption::{self, Decryptor};
use lifecycle::plan::Succession;
use prost::Message as _;
use proto::{
    command::{Command, command::Op},
    etcdserverpb::{AlarmRequest, DeleteRangeRequest, PutRequest, alarm_request::AlarmAction},
};
use storage::{LogEntry, Payload, Store};
use tokio::runtime::Handle;

use super::{recovery::Recovery, volumes};

/// Key prefixes that are deleted.
const DELETED: [&str; 7] = [
    // A token may have been revoked since, and a request would turn it into a certificate.
    token::PREFIX,
    "/registry/secrets/kube-system/bootstrap-token-",
    "/registry/certificatesigningrequests/",
    // The former servers, and what they held.
    servers::PREFIX,
    "/registry/masterleases/",
    "/rudder/virtual-ip/holder/",
    // The new server publishes its keys, which are newer than the state.
    "/rudder/keys/",
];
/// The Leases in `kube-system` that are deleted, so that the new server need not wait for their holders.
const LEADER_LEASES: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "rudder-controllers"];

#[derive(Debug, thiserror::Error)]
#[error("the keys in the backup are incomplete")]
pub struct IncompleteKeys;

#[derive(Default)]
pub struct Summary {
    pub revision: i64,
    pub objects: usize,
    pub nodes: usize,
    /// The URLs of the servers that the cluster had.
    pub servers: Vec<String>,
    pub volumes: volumes::Report,
}

/// It blocks.
pub fn prepare(
    store: &Store,
    decryptor: &Decryptor,
    recovery: &Recovery,
    succession: &Succession,
) -> anyhow::Result<Summary> {
    let mut summary = Summary { revision: store.revision(), ..Summary::default() };
    let mut has_cluster = false;
    each_key(store, "/registry/", |key, value| {
        summary.objects += 1;
        summary.nodes += usize::from(key.starts_with(b"/registry/minions/"));
        has_cluster |= key == CLUSTER_KEY.as_bytes();
        // The keys of an administrator's own encryption configuration are not in the backup.
        if value.starts_with(encryption::OWN_PREFIX.as_bytes()) {
            Handle::current().block_on(decryptor.decrypt(key, value)).context(IncompleteKeys)?;
        }
        Ok(())
    })?;
    ensure!(has_cluster, "at that moment this server did not have the cluster yet");
    each_key(store, servers::PREFIX, |_, value| {
        summary.servers.extend(serde_json::from_slice::<servers::Server>(value).map(|server| server.url));
        Ok(())
    })?;

    let leases = LEADER_LEASES.map(|name| Keys::one(format!("/registry/leases/kube-system/{name}")));
    let deletes = DELETED.map(Keys::prefix).into_iter().chain(leases).map(|keys| {
        let key = keys.key().clone();
        let range_end = keys.range_end().clone();
        Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    });
    // An alarm of a former member would keep the store read-only.
    let disarms = store.alarms().into_iter().map(|raised| {
        Op::Alarm(AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: raised.member_id,
            alarm: raised.alarm,
        })
    });
    let (retains, report) = volumes::protect(store, decryptor, Some(recovery))?;
    summary.volumes = report;
    let put = |key: &'static str, value: Vec<u8>| {
        Op::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
    };
    let mut puts = vec![put(LINEAGE_KEY, serde_json::to_vec(&succession.lineage)?)];
    let promoted = succession.lineage.branch().filter(|_| succession.is_promoted);
    puts.extend(promoted.map(|trial| put(PROMOTED_KEY, trial.into())));
    write(store, disarms.chain(deletes).chain(retains).chain(puts))?;
    Ok(summary)
}

/// For `rudder member recover`, whose survivor may lack the latest writes just as a backup does. It blocks.
pub fn protect_volumes(store: &Store, decryptor: &Decryptor) -> anyhow::Result<()> {
    let (writes, report) = volumes::protect(store, decryptor, None)?;
    report.print();
    write(store, writes.into_iter())
}

fn write(store: &Store, writes: impl Iterator<Item = Op>) -> anyhow::Result<()> {
    let applied = store.applied();
    let entries = writes.zip(applied.index + 1..).map(|(op, index)| {
        let payload = Payload::Command(Command { op: Some(op), auth: None }.encode_to_vec().into());
        LogEntry { index, term: applied.term, payload }
    });
    store.applier().apply(&entries.collect::<Vec<_>>())?;
    Ok(())
}
