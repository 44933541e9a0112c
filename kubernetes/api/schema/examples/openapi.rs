//! Prints the OpenAPI 3 document of a group and version: `cargo run -p schema --example openapi apps v1`.

use schema::{ResourceInfo, openapi, resources};

fn main() {
    let mut arguments = std::env::args().skip(1);
    let group = arguments.next().unwrap_or_default();
    let version = arguments.next().unwrap_or_default();
    let found: Vec<&ResourceInfo> =
        resources().iter().filter(|resource| resource.group == group && resource.version == version).collect();
    println!("{}", openapi::of_version(&group, &version, &found));
}
