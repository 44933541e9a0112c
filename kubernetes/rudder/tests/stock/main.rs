//! Upstream's conformance specs and components against Rudder, on a test machine.
//!
//! `PINTLE_TEST_STOCK` is the directory of upstream's programs. The first argument selects the scenario.

#[path = "../cluster/program.rs"]
mod cluster;
mod data;
#[path = "../common/grpc.rs"]
mod grpc;
#[path = "../common/https.rs"]
mod https;
#[path = "../common/jwt.rs"]
mod jwt;
mod kms;
mod node;
mod parts;
mod programs;
mod specs;
#[path = "../cluster/store.rs"]
mod store;
mod tokens;
#[path = "../common/until.rs"]
mod until;
#[path = "../cluster/workloads.rs"]
mod workloads;

const USAGE: &str = "\
data                  our API server on upstream's data, and upstream's on ours
tokens                both API servers map an OIDC issuer's tokens to the same users
node                  upstream's controllers, scheduler, kubelet and proxy on our API server
parts [FLAGS…]        upstream's controllers and scheduler on our API server: specs that need no pods
conformance [FLAGS…]  specs on a whole cluster of ours
FLAGS are those of ginkgo, such as --focus='ResourceQuota'.";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (scenario, flags) = arguments.split_first().map_or(("", [].as_slice()), |(scenario, flags)| (scenario, flags));
    if !["data", "tokens", "node", "parts", "conformance"].contains(&scenario) {
        eprintln!("{USAGE}");
        std::process::exit(2);
    }
    test_machine::run(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("the runtime starts");
        runtime.block_on(async {
            let _store = store::start();
            match scenario {
                "data" => data::run().await,
                "tokens" => tokens::run().await,
                "node" => node::run().await,
                "parts" => parts::run(flags).await,
                _ => specs::run_on_rudder(flags),
            }
        });
    });
    println!("{scenario}: ok");
}
