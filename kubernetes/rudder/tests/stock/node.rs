//! A whole cluster of stock parts around our API server: from a Deployment to an answer over its Service.

use std::{fs, path::Path, process::Command};

use api_client::{
    DeleteOptions, Selection,
    resource::{DEPLOYMENTS, JOBS, PODS, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::json;
use test_machine::image;

use crate::{
    programs::{self, ADMIN, OURS, Program, stock},
    workloads::{deployment, gone, job, logs, service, until},
};

pub async fn run() {
    programs::prepare();
    prepare_node();
    let runtime = Program::with_flags("containerd", Path::new("containerd"), &[]);
    let server = Program::start("kube-apiserver", Path::new(OURS), &[]);
    let client = programs::ready().await;
    image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
    let kubelet = ["--config=/run/kubelet.json", "--kubeconfig=/etc/kubernetes/kubelet.conf"];
    // The size of the kernel's table of connections is the real machine's, too.
    let proxy = ["--kubeconfig", ADMIN, "--proxy-mode=nftables", "--conntrack-max-per-core=0"];
    let parts = [
        Program::start(
            "kube-controller-manager",
            &stock("kube-controller-manager"),
            &["--flex-volume-plugin-dir=/run/volumes"],
        ),
        Program::start("kube-scheduler", &stock("kube-scheduler"), &[]),
        Program::with_flags("kubelet", &stock("kubelet"), &kubelet),
        Program::with_flags("kube-proxy", &stock("kube-proxy"), &proxy),
    ];
    // As `kubeadm init` does: the API server may ask kubelets for logs.
    kubectl(
        "create clusterrolebinding kubelets --clusterrole=system:kubelet-api-admin --user=kube-apiserver-kubelet-client",
    );

    client.create(&SERVICES, &service("web")).await.unwrap();
    client.create(&DEPLOYMENTS, &deployment("web", "one")).await.unwrap();
    until(&client, &DEPLOYMENTS, "web", |web| web.int("/status/availableReplicas") == Some(2)).await;
    client.create(&JOBS, &job("ask", "wget -qO- http://$WEB_SERVICE_HOST")).await.unwrap();
    until(&client, &JOBS, "ask", |job| job.is_condition_true("Complete")).await;
    assert_eq!(logs(&client, "job-name=ask").await, "one\n");
    assert_eq!(
        kubectl("exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/namespace"),
        "default"
    );
    assert_eq!(kubectl("get componentstatuses").matches(" Healthy ").count(), 3);
    client.delete(&DEPLOYMENTS, "default", "web", &DeleteOptions::default()).await.unwrap();
    gone(&client, &PODS, &Selection::all().labels("app=web")).await;
    parts.into_iter().chain([server, runtime]).for_each(Program::stop);
}

fn kubectl(words: &str) -> String {
    let mut command = Command::new(stock("kubectl"));
    let done = command
        .args(["--kubeconfig", ADMIN, "--cache-dir=/run/kubectl"])
        .args(words.split(' '))
        .output()
        .expect("it is there");
    assert!(done.status.success(), "kubectl {words}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).into_owned()
}

fn prepare_node() {
    // A kubelet sets these for the real machine, unless it finds its values there.
    for (name, value) in [("vm/overcommit_memory", "1"), ("kernel/panic", "10"), ("kernel/panic_on_oops", "1")] {
        let copy = format!("/run/{}", name.replace('/', "."));
        fs::write(&copy, value).expect("a disk in memory");
        assert!(
            Command::new("mount").args(["--bind", &copy, &format!("/proc/sys/{name}")]).status().unwrap().success()
        );
    }
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": "/etc/kubernetes/pki/ca.crt"}},
        "failSwapOn": false, "failCgroupV1": false, "protectKernelDefaults": true, "volumePluginDir": "/run/volumes",
    });
    let network = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [{
        "type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"},
    }]});
    fs::create_dir_all("/etc/cni/net.d").expect("a disk in memory");
    fs::write("/etc/cni/net.d/pods.conflist", network.to_string()).expect("a disk in memory");
    fs::write("/run/kubelet.json", kubelet.to_string()).expect("a disk in memory");
}
