//! Upstream's conformance specs and components against Rudder, on a test machine.
//!
//! `PINTLE_TEST_STOCK` is the directory of upstream's programs. The first argument selects the scenario.

mod data;
mod kms;
mod node;
mod parts;
mod programs;
mod specs;
mod tokens;

use std::{env, process::ExitCode};

use testkit::etcd;

const USAGE: &str = "\
data                  our API server on upstream's data, and upstream's on ours
tokens                both API servers map an OIDC issuer's tokens to the same users
node                  upstream's controllers, scheduler, kubelet and proxy on our API server
parts [FLAGS…]        upstream's controllers and scheduler on our API server: specs that need no pods
conformance [FLAGS…]  specs on a whole cluster of ours
FLAGS are those of ginkgo, such as --focus='ResourceQuota'.";

fn main() -> ExitCode {
    if env::args().len() == 1 {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    }
    let cases = testkit::cases![async data, tokens, node, parts, conformance];
    testkit::runner::main_with(env::args().take(first_flag()).skip(1), &cases)
}

/// The index of the first argument for ginkgo. Those up to the scenario's name are the runner's.
fn first_flag() -> usize {
    env::args().skip(1).take_while(|word| word.starts_with('-')).count() + 2
}

fn flags() -> Vec<String> {
    env::args().skip(first_flag()).collect()
}

async fn data() {
    let _store = etcd::start();
    data::run().await;
}

async fn tokens() {
    let _store = etcd::start();
    tokens::run().await;
}

async fn node() {
    let _store = etcd::start();
    node::run().await;
}

async fn parts() {
    let _store = etcd::start();
    parts::run(&flags()).await;
}

async fn conformance() {
    let _store = etcd::start();
    specs::run_on_rudder(&flags());
}
