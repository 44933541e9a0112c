//! Kubernetes' own specs on our programs and on ours among the originals, on a machine of its own.
//!
//! `PINTLE_TEST_STOCK` is the folder of the stock programs. Arguments choose among the scenes.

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

const SCENES: &str = "\
data                  our API server on the data of the stock one, and the stock one on ours
tokens                both API servers make the same users of an OIDC issuer's tokens
node                  stock controllers, scheduler, kubelet and proxy on our API server
parts [FLAGS…]        stock controllers and scheduler on our API server: specs that need no pods
conformance [FLAGS…]  specs on a whole cluster of ours
FLAGS are those of ginkgo, such as --focus='ResourceQuota'.";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (scene, flags) = arguments.split_first().map_or(("", [].as_slice()), |(scene, flags)| (scene, flags));
    if !["data", "tokens", "node", "parts", "conformance"].contains(&scene) {
        eprintln!("{SCENES}");
        std::process::exit(2);
    }
    test_machine::run(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
        runtime.block_on(async {
            let _store = store::start();
            match scene {
                "data" => data::run().await,
                "tokens" => tokens::run().await,
                "node" => node::run().await,
                "parts" => parts::run(flags).await,
                _ => specs::on_ours(flags),
            }
        });
    });
    println!("{scene}: ok");
}
