//! `--store-arg`.

use anyhow::ensure;
use server::{
    config::Config,
    flags::{self, FlagError, Flags},
};

use super::arguments::{self, BadSetting, Part};
use crate::options::ClusterOptions;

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
    for item in given.iter().filter(|item| !item.is_empty()) {
        ensure!(options.store.is_embedded(), "--store-arg: with --etcd-servers there is no embedded store");
        let name = arguments::name(item);
        // The store has a second name for each flag.
        if flags::name_of(&name).is_some_and(|name| STORE.owns(name)) {
            return Err(BadSetting::new(STORE.key, item, "Rudder sets this itself").into());
        }
        match Flags::read([format!("--{}", item.trim_start_matches('-'))], []) {
            Err(FlagError::Unknown { nearest, .. }) => {
                return Err(BadSetting::unknown(STORE.key, item, "flag", [nearest]).into());
            }
            read => read.map_err(|error| BadSetting::new(STORE.key, item, error))?,
        };
    }
    STORE.build(given, |arguments| {
        Config::from_flags(&Flags::read(arguments.to_vec(), [])?)?;
        Ok(arguments.to_vec())
    })
}
