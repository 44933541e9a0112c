//! Exports `getrandom` of `src/host.rs`, because the `getrandom` crate looks the function up by name.

fn main() {
    println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo::rerun-if-changed=build.rs");
}
