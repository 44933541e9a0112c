//! Mounts a pod's flexVolume, with the secret that it refers to.

use std::sync::Arc;

use api_types::{
    ApiObject,
    core::{Pod, Secret, Volume},
};

use super::operations::Outcome;
use crate::{
    host::Host,
    volume::{
        Request,
        claim::Persistent,
        files::Content,
        flex::{self, Source},
        manager::for_pod,
    },
};

pub async fn set_up(
    host: Arc<Host>,
    pod: Arc<Pod>,
    volume: Volume,
    source: Source,
    persistent: Option<Persistent>,
    first_use: bool,
) -> Outcome {
    let mut secret = match &source.secret {
        Some((namespace, name)) => host.objects.get::<Secret>(namespace, name).await,
        None => Ok(None),
    };
    let uid = pod.uid().to_owned();
    let mount = move || {
        let (sources, tokens, context) = Default::default();
        let content = &Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: false,
        };
        let options = &host.options;
        let persistent = persistent.as_ref();
        let request = Request { options, pod: &pod, volume: &volume, persistent, content, first_use };
        Ok(flex::mount(&request, &source, std::mem::replace(&mut secret, Ok(None)))?)
    };
    for_pod(&uid, "~flex", mount).await
}
