//! The version of this program.

use std::sync::LazyLock;

/// The release and, if the build scripts knew it, the commit: `0.2.0+1a2b3c4d`.
pub static RUDDER: LazyLock<String> = LazyLock::new(|| match option_env!("PINTLE_COMMIT") {
    Some(commit) => format!("{}+{commit}", env!("CARGO_PKG_VERSION")),
    None => env!("CARGO_PKG_VERSION").into(),
});

pub static WITH_KUBERNETES: LazyLock<String> =
    LazyLock::new(|| format!("{} (Kubernetes {})", *RUDDER, apiserver::VERSION));
