//! The settings of the parts inside `rudder`: their flags, and the checks that run before anything is changed.
//!
//! Each part's own parser reads its settings. The result is the base on which the caller sets what Rudder owns.

mod api_server;
mod arguments;
mod audit_policy;
mod control_plane;
mod feature_gates;
mod kubelet;
mod proxy;
#[cfg(feature = "embedded-store")]
mod store;

#[cfg(feature = "embedded-store")]
pub use self::store::store_arguments;
pub use self::{
    api_server::api_server_config,
    arguments::BadSetting,
    control_plane::{check_controllers, scheduler_options, tune_controllers},
    kubelet::kubelet_options,
    proxy::proxy_options,
};
use crate::{
    mistakes::Mistakes,
    options::{ClusterOptions, NodeOptions},
    registries::Registries,
};

pub fn check_node(options: &NodeOptions) -> anyhow::Result<()> {
    let errors = [
        feature_gates::check(&options.parts.feature_gates).err(),
        kubelet_options(options, Vec::new()).err(),
        proxy_options(&options.parts.proxy_arg, "").err(),
        Registries::of(options).err(),
    ];
    Mistakes::check(errors.into_iter().flatten())
}

pub fn check_server(options: &ClusterOptions) -> anyhow::Result<()> {
    let errors = [
        check_node(&options.node).err(),
        api_server::check(options).err(),
        check_controllers(options, options.cluster_cidr.as_deref().unwrap_or_default()).err(),
        scheduler_options(options).err(),
        options.notifications.webhook().err(),
        options.notifications.heartbeat().err(),
        #[cfg(feature = "embedded-store")]
        store_arguments(options).err(),
    ];
    Mistakes::check(errors.into_iter().flatten())
}

/// Runs a check without the warnings that the part logs again when it starts.
pub fn quietly<T>(check: impl FnOnce() -> T) -> T {
    tracing::subscriber::with_default(tracing::subscriber::NoSubscriber::default(), check)
}
