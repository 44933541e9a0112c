//! Sets up an iscsi or fc volume of a pod. One that the pod has already needs neither the API server nor the target.

use std::sync::Arc;

use api_types::{
    ApiObject,
    core::{Pod, Secret},
};

use super::operations::Outcome;
use crate::{
    host::Host,
    volume::{
        manager::for_pod,
        scsi::{Credentials, Volume},
    },
};

pub async fn set_up(host: Arc<Host>, pod: Arc<Pod>, volume: Volume, first_use: bool) -> Outcome {
    let own_host = host.clone();
    let own_pod = pod.clone();
    let own = volume.clone();
    let uid = pod.uid().to_owned();
    let name = volume.name.clone();
    if for_pod(&uid, &name, move || own.add_user(&own_host.options, own_pod.uid())).await? {
        host.disks.in_use_changed.notify_one();
    }
    let own_host = host.clone();
    let own_pod = pod.clone();
    let own = volume.clone();
    if let Some(mounted) = for_pod(&uid, &name, move || own.find(&own_host.options, own_pod.uid(), first_use)).await? {
        return Ok(mounted);
    }
    host.disks.wait_for_attachment(&host.client, &host.options.node_name, &volume).await?;
    let credentials = match &volume.chap {
        Some(chap) => Credentials::new(chap, &host.client.api::<Secret>().get(&chap.namespace, &chap.secret).await?)?,
        None => Credentials::default(),
    };
    let resolved = volume.resolve().await;
    Ok(for_pod(&uid, &name, move || volume.set_up(&host.options, &pod, &credentials, &resolved, first_use)).await?)
}
