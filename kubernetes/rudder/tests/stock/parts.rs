//! Upstream's controllers and scheduler on Rudder's API server.

use crate::{
    programs::{self, ADMIN, Program, rudder, upstream},
    specs,
};

/// The specs that need running containers.
const NEED_CONTAINERS: &str = concat!(
    r"Webhook|Aggregator|Garbage collector.*\[Serial\]|all pods are removed|delete pod first|",
    "OIDC discovery|into pods|projected service account|automount|",
    r"CustomResourceFieldSelectors|Projected PodCertificate|ClusterTrustBundleProjection\] should",
);

pub async fn run(flags: &[String]) {
    programs::prepare();
    let server = Program::start("kube-apiserver", &rudder(), &[]);
    programs::ready().await;
    let start = |name: &str, flags: &[&str]| Program::start(name, &upstream(name), flags);
    // By default the controller manager creates this directory below /usr.
    let components =
        [start("kube-controller-manager", &["--flex-volume-plugin-dir=/run/volumes"]), start("kube-scheduler", &[])];
    let flags = [&["--skip".to_owned(), NEED_CONTAINERS.to_owned()], flags].concat();
    specs::run(ADMIN, &flags, &["--allowed-not-ready-nodes=-1", "--num-nodes=0"]);
    components.into_iter().for_each(Program::stop);
    server.stop();
}
