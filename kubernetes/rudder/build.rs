//! Links the C++ runtime statically for `script/package`.

use std::env;

fn main() {
    println!("cargo::rerun-if-env-changed=PINTLE_STATIC_LIBRARIES");
    if let Ok(directory) = env::var("PINTLE_STATIC_LIBRARIES") {
        println!("cargo::rustc-link-arg-bins=-L{directory}");
    }
}
