//! Kubernetes' own conformance specs.

use std::{fs, path::Path, process::Command};

use schema::ObjectExt as _;
use serde_json::Value;
use testkit::{ADMIN_CONF, Rudder, etcd, image};

use crate::programs::{results, rudder, upstream};

const FOCUS: &str = r"\[sig-(api-machinery|auth)\].*\[Conformance\]";
/// The programs that become images for the specs of 1.37: the file, its path in the image, and the image names.
const PROGRAMS: [(&str, &str, &[&str]); 3] = [
    ("agnhost", "agnhost", &["registry.k8s.io/e2e-test-images/agnhost:2.66.1"]),
    ("sample-apiserver", "sample-apiserver", &["registry.k8s.io/e2e-test-images/sample-apiserver:1.29.2"]),
    ("etcd", "usr/local/bin/etcd", &["registry.k8s.io/etcd:3.7.0-0"]),
];
const OTHER_IMAGES: [&str; 4] = [
    "registry.k8s.io/pause:3.10.2",
    "registry.k8s.io/e2e-test-images/nginx:1.27.0-2",
    "registry.k8s.io/e2e-test-images/nginx:1.28.0-2",
    "registry.k8s.io/e2e-test-images/busybox:1.37.0-2",
];

/// Runs the specs on a whole Rudder cluster.
pub fn run_on_rudder(flags: &[String]) {
    let server = Rudder::start(Command::new(rudder()).args(["--etcd-servers", etcd::URL]));
    image::import(&OTHER_IMAGES).expect("containerd runs");
    for (program, destination, names) in PROGRAMS {
        let path =
            if program == "etcd" { std::env::var_os("PINTLE_TEST_ETCD").unwrap().into() } else { upstream(program) };
        image::import_program(&path, destination, names).expect("containerd runs");
    }
    // That spec always pulls its image, and this scene has no registry.
    let flags = [&["--skip".to_owned(), "establish an mTLS connection".to_owned()], flags].concat();
    run(ADMIN_CONF, &flags, &[]);
    server.stop();
}

/// Runs the specs and prints those that fail.
pub fn run(kubeconfig: &str, flags: &[String], e2e_flags: &[&str]) {
    let directory = results();
    let report = "specs.json";
    let log = fs::File::create(directory.join("specs.log")).expect("a log");
    let mut ginkgo = Command::new(upstream("ginkgo"));
    ginkgo.args(["--procs=4", "--no-color", "--silence-skips", "--json-report", report]);
    ginkgo.arg("--output-dir").arg(&directory);
    if !flags.iter().any(|flag| flag.starts_with("--focus")) {
        ginkgo.args(["--focus", FOCUS]);
    }
    ginkgo.args(flags).arg(upstream("e2e.test")).args(["--", "--provider=skeleton", "--kubeconfig", kubeconfig]);
    ginkgo.arg("--kubectl-path").arg(upstream("kubectl")).args(e2e_flags);
    let status = ginkgo.stdout(log).status().expect("the path exists");
    let failed = summary(&directory.join(report));
    assert!(status.success() && failed == 0, "{failed} specs failed: {}", directory.display());
}

fn summary(report: &Path) -> usize {
    let report: Value = serde_json::from_slice(&fs::read(report).expect("it was written")).expect("JSON");
    let specs = report.as_array().into_iter().flatten().flat_map(|suite| suite.items("/SpecReports"));
    let mut passed = 0;
    let mut failed = 0;
    for spec in specs {
        let mut name: Vec<&str> = spec.items("/ContainerHierarchyTexts").iter().filter_map(Value::as_str).collect();
        name.push(spec.text("/LeafNodeText"));
        match spec.text("/State") {
            "passed" if spec.text("/LeafNodeType") == "It" => passed += 1,
            "passed" | "skipped" | "pending" => {}
            state => {
                failed += 1;
                println!("{state}: {}\n  {}", name.join(" "), spec.text("/Failure/Message").replace('\n', "\n  "));
            }
        }
    }
    println!("{passed} specs passed, {failed} failed");
    failed
}
