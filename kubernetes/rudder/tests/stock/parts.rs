//! Stock controllers and scheduler on our API server.

use std::path::Path;

use crate::{
    programs::{self, ADMIN, OURS, Program, stock},
    specs,
};

/// What waits for containers.
const PODS: &str = concat!(
    r"Webhook|Aggregator|Garbage collector.*\[Serial\]|all pods are removed|delete pod first|",
    "OIDC discovery|into pods|projected service account|automount",
);

pub async fn run(flags: &[String]) {
    programs::prepare();
    let server = Program::start("kube-apiserver", Path::new(OURS), &[]);
    programs::ready().await;
    let parts = ["kube-controller-manager", "kube-scheduler"].map(|name| Program::start(name, &stock(name), &[]));
    let flags = [&["--skip".to_owned(), PODS.to_owned()], flags].concat();
    specs::run(ADMIN, &flags, &["--allowed-not-ready-nodes=-1", "--num-nodes=0"]);
    parts.into_iter().for_each(Program::stop);
    server.stop();
}
