//! `--store-arg`.

use anyhow::ensure;
use server::{
    config::Config,
    flags::{self, FlagError, Flags},
};

use super::arguments::{self, BadSetting, Part};
use crate::{mistakes::Mistakes, options::ClusterOptions, spelling};

/// The store's place, addresses, membership, TLS, backups and log belong to Rudder, and compaction to the API server.
const STORE: Part = Part {
    key: "store-arg",
    owned: &[
        "advertise-client-urls",
        "auth-token*",
        "auto-*",
        "backup-*",
        "cert-file",
        "client-*",
        "config-file",
        "data-dir",
        "discovery*",
        "enable-log-rotation",
        "force-new-cluster",
        "initial-advertise-peer-urls",
        "initial-cluster*",
        "key-file",
        "listen-client-*",
        "listen-peer-urls",
        "log*",
        "max-learners",
        "name",
        "peer-*",
        "strict-reconfig-check",
        "trusted-ca-file",
        "version",
        "wal-dir",
    ],
};

/// The flags for the embedded store that follow Rudder's own.
pub fn store_arguments(options: &ClusterOptions) -> anyhow::Result<Vec<String>> {
    let given = &options.parts.store_arg;
    let items = || given.iter().filter(|item| !item.is_empty());
    ensure!(
        items().next().is_none() || options.store.is_embedded(),
        "--store-arg: with --etcd-servers there is no embedded store"
    );
    Mistakes::check(items().filter_map(|item| mistake(item)).map(anyhow::Error::from))?;
    STORE.build(given, |arguments| {
        Config::from_flags(&Flags::read(arguments.to_vec(), [])?)?;
        Ok(arguments.to_vec())
    })
}

fn mistake(item: &str) -> Option<BadSetting> {
    let name = arguments::name(item);
    // The store has a second name for each flag.
    if flags::name_of(&name).is_some_and(|name| STORE.owns(name)) {
        return Some(BadSetting::new(STORE.key, item, "Rudder sets this itself"));
    }
    Some(match Flags::read([format!("--{}", item.trim_start_matches('-'))], []).err()? {
        FlagError::Unknown { nearest, .. } if spelling::closest(&name, [nearest]).is_some() => {
            BadSetting::unknown(STORE.key, item, "flag", [nearest])
        }
        FlagError::Unknown { .. } => BadSetting::new(STORE.key, item, "unknown flag; the store takes those of etcd"),
        error => BadSetting::new(STORE.key, item, error),
    })
}
