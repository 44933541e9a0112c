//! Compiles the gRPC APIs with protox, so that the build needs no protoc.

use std::{env, error::Error, fs, path::Path};

/// These get servers as well as clients.
#[rustfmt::skip]
const PLUGIN_APIS: &[&str] = &[
    "csi.proto",
    "deviceplugin.proto",
    "dra.proto",
    "dra_health.proto",
    "plugin_registration.proto",
    "podresources.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = protox::compile(["cri.proto", "containerd.proto", "snapshots.proto"], ["proto"])?;
    tonic_prost_build::configure().build_server(false).compile_fds(files)?;
    tonic_prost_build::configure().compile_fds(protox::compile(PLUGIN_APIS, ["proto"])?)?;
    // Its package has the name of another API's, so its code needs a directory of its own.
    let pods = Path::new(&env::var("OUT_DIR")?).join("pods");
    #[allow(clippy::disallowed_methods, reason = "a build script may block")]
    fs::create_dir_all(&pods)?;
    tonic_prost_build::configure().out_dir(pods).compile_fds(protox::compile(["pods.proto"], ["proto"])?)?;
    Ok(())
}
