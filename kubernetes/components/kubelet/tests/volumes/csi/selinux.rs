//! The `context` mount option. The machine only looks as if it had SELinux, and the driver only records the option.

use schema::Object;
use serde_json::json;

use super::{assert_has, calls_end_with, start_driver, volume};
use crate::volumes::{Api, Kubelet, Pod, sh, until};

/// sysfs takes no new directory, so a tmpfs covers `/sys/fs`, with the cgroups moved into it.
const ENABLE: &str = "
    mkdir -p /etc/selinux/own/contexts /run/aside
    echo SELINUXTYPE=own >/etc/selinux/config
    echo 'file = \"u:r:t:s0\"' >/etc/selinux/own/contexts/lxc_contexts
    mount -t tmpfs --make-private tmpfs /run/aside; mkdir /run/aside/cgroup
    mount --make-rprivate /sys; mount --move /sys/fs/cgroup /run/aside/cgroup
    mount -t tmpfs tmpfs /sys/fs; mkdir /sys/fs/cgroup /sys/fs/selinux; touch /sys/fs/selinux/enforce
    mount --move /run/aside/cgroup /sys/fs/cgroup";

fn pod(api: &Api, name: &str, volume: &Object, level: &str) -> Pod {
    let context = json!({"seLinuxOptions": {"level": level}});
    Pod::new(api, name, "true", vec![volume.clone()]).spec("securityContext", context).create()
}

pub async fn the_first_pod_decides_the_context(api: &Api, kubelet: &mut Kubelet) {
    let driver = start_driver(api, "labels", json!({"attachRequired": false, "seLinuxMount": true}));
    let old_volume = volume(api, "labels", "older");
    let old = pod(api, "selinux-old", &old_volume, "s0:c1");
    old.output().await;
    kubelet.stop().await;
    sh(ENABLE);
    *kubelet = Kubelet::start(api);

    // A volume that was mounted without a context stays so, also for a pod that joins.
    let joining = pod(api, "selinux-joining", &old_volume, "s0:c1");
    joining.output().await;
    until(|| "the repeated publication".into(), || (driver.count("publish older") == 3).then_some(())).await;
    assert_eq!(driver.requests_with("context="), 0);

    let shared = volume(api, "labels", "labelled");
    let first = pod(api, "selinux-first", &shared, "s0:c1,c2");
    first.output().await;
    for call in ["stage labelled", "publish labelled"] {
        assert_has(&driver.request(call), &[r#"context=\"u:r:t:s0:c1,c2\""#]);
    }
    let other = pod(api, "selinux-other", &shared, "s0:c3");
    other.is_held_up_by("conflicting SELinux labels").await;
    first.delete().await;
    other.output().await;
    assert_eq!(driver.calls("labelled"), ["stage", "publish", "unpublish", "unstage", "stage", "publish"]);
    assert_eq!(driver.requests_with("u:r:t:s0:c3"), 2);

    tokio::join!(old.delete(), joining.delete(), other.delete());
    calls_end_with(&driver, "older", "unstage").await;
    calls_end_with(&driver, "labelled", "unstage").await;
    println!("csi::selinux::the_first_pod_decides_the_context: ok");
}
