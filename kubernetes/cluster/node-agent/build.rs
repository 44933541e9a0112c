//! Builds the program of the pause image.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-changed=pause/main.rs");
    let directory = env::var("OUT_DIR").expect("cargo sets it");
    let rustc = env::var("RUSTC").expect("cargo sets it");
    let target = env::var("TARGET").expect("cargo sets it");
    let mut build = Command::new(rustc);
    build.args(["--edition=2024", "--crate-name=pause", "--crate-type=bin", "--target", &target, "-Cpanic=abort"]);
    build.args(["-Copt-level=s", "-Cstrip=symbols", "-Ctarget-feature=+crt-static", "-Crelocation-model=static"]);
    build.arg("-Clink-args=-Wl,-Bstatic,--start-group -lc -lgcc -lgcc_eh -Wl,--end-group");
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        build.arg(format!("-Clinker={linker}"));
    }
    let status = build.arg("-o").arg(Path::new(&directory).join("pause")).arg("pause/main.rs").status();
    assert!(status.is_ok_and(|status| status.success()), "the pause program could not be built");
}
