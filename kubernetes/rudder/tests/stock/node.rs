//! Upstream's components around Rudder's API server: a Deployment serves HTTP through its Service.

use std::{fs, path::Path, process::Command};

use api_client::{
    DeleteOptions, Selection,
    resource::{DEPLOYMENTS, JOBS, PODS, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{
    image,
    workloads::{deployment, gone, job, logs, service, until},
};

use crate::programs::{self, ADMIN, Program, rudder, upstream};

pub async fn run() {
    programs::prepare();
    prepare_node();
    let runtime = Program::with_flags("containerd", Path::new("containerd"), &[]);
    let server = Program::start("kube-apiserver", &rudder(), &[]);
    let client = programs::ready().await;
    image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
    let kubelet = ["--config=/run/kubelet.json", "--kubeconfig=/etc/kubernetes/kubelet.conf"];
    // The conntrack table's size is shared with the host, so kube-proxy must not change it.
    let proxy = ["--kubeconfig", ADMIN, "--proxy-mode=nftables", "--conntrack-max-per-core=0"];
    let components = [
        Program::start(
            "kube-controller-manager",
            &upstream("kube-controller-manager"),
            &["--flex-volume-plugin-dir=/run/volumes"],
        ),
        Program::start("kube-scheduler", &upstream("kube-scheduler"), &[]),
        Program::with_flags("kubelet", &upstream("kubelet"), &kubelet),
        Program::with_flags("kube-proxy", &upstream("kube-proxy"), &proxy),
    ];
    // As `kubeadm init` does, this lets the API server fetch logs from kubelets.
    kubectl(
        "create clusterrolebinding kubelets --clusterrole=system:kubelet-api-admin \
         --user=kube-apiserver-kubelet-client",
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
    components.into_iter().chain([server, runtime]).for_each(Program::stop);
}

fn kubectl(arguments: &str) -> String {
    let mut command = Command::new(upstream("kubectl"));
    let output = command
        .args(["--kubeconfig", ADMIN, "--cache-dir=/run/kubectl"])
        .args(arguments.split(' '))
        .output()
        .expect("the path exists");
    assert!(output.status.success(), "kubectl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn prepare_node() {
    // The kubelet would change these sysctls on the host unless it reads the values that it wants.
    for (name, value) in [("vm/overcommit_memory", "1"), ("kernel/panic", "10"), ("kernel/panic_on_oops", "1")] {
        let copy = format!("/run/{}", name.replace('/', "."));
        fs::write(&copy, value).expect("the test machine's tmpfs is writable");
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
    fs::create_dir_all("/etc/cni/net.d").expect("the test machine's tmpfs is writable");
    fs::write("/etc/cni/net.d/pods.conflist", network.to_string()).expect("the test machine's tmpfs is writable");
    fs::write("/run/kubelet.json", kubelet.to_string()).expect("the test machine's tmpfs is writable");
}
