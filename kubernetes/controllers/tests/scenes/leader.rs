use std::{sync::Arc, time::Duration};

use api_client::resource::{LEASES, PODS, REPLICA_SETS};
use controllers::{Error, Options};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::stage::without_controllers;

#[test]
fn work_stops_with_the_lease_and_can_start_again() {
    without_controllers(async |api| {
        let writes = Arc::default();
        let client = api.client(None, &writes, usize::MAX);
        let own = client.clone();
        let mut options = Options::new(client, move |_| own.clone());
        options.controllers = vec!["replicaset".into()];
        options.identity = Some("me".into());
        let scale = |replicas: usize| api.change(&REPLICA_SETS, "x", |set| set["spec"]["replicas"] = replicas.into());
        let seconds = Duration::from_secs;

        let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c"}]}});
        let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "x"}}, "template": template});
        api.create(&REPLICA_SETS, json!({"kind": "ReplicaSet", "metadata": {"name": "x"}, "spec": spec}));
        let stop = CancellationToken::new();
        let first = tokio::spawn(controllers::run(options.clone(), stop.clone()));
        sleep(seconds(5)).await;
        // A worker has more to do, and waits for its cache when the lease is lost.
        api.set_lagging(&PODS, true);
        scale(2);
        sleep(seconds(5)).await;
        scale(5);
        api.refuse(|_, path, _| path.contains("/leases"));
        let ended = timeout(seconds(15), first).await.expect("ends before another process can take the lease");
        assert!(matches!(ended.unwrap(), Err(Error::LeaseLost)));
        let written = writes.lock().len();
        api.set_lagging(&PODS, false);
        api.refuse(|_, _, _| false);
        sleep(seconds(400)).await;
        assert_eq!((writes.lock().len(), api.list(&PODS).len()), (written, 2));

        let second = tokio::spawn(controllers::run(options, stop.clone()));
        sleep(seconds(20)).await;
        assert_eq!(api.list(&PODS).len(), 5);
        assert_eq!(api.list(&LEASES)[0]["spec"]["holderIdentity"], "me");
        // Nor does an orderly stop wait for a cache.
        api.set_lagging(&PODS, true);
        scale(6);
        sleep(seconds(5)).await;
        stop.cancel();
        timeout(seconds(5), second).await.expect("stops").unwrap().unwrap();
        assert_eq!(api.list(&LEASES)[0]["spec"]["holderIdentity"], "");
    });
}
