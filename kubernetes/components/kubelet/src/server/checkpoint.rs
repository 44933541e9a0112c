//! `POST /checkpoint/{namespace}/{pod}/{container}`: the runtime saves a running container's memory to an archive.

use std::time::Duration;

use api_types::ApiObject;
use serde_json::{Value, json};

use super::{HttpError, streaming::Target};
use crate::{host::Host, runtime::rpc_text, spec, time::Time, volume::directories};

pub async fn handle(host: &Host, target: Target<'_>, query: &str) -> Result<Value, HttpError> {
    let pod = target.pod(host)?;
    let name = target.container;
    if spec::container(&pod, name).is_none() {
        return Err(HttpError::not_found(format!("container {name} does not exist")));
    }
    let timeout = form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| key == "timeout").last();
    let seconds = timeout.map_or(Ok(0), |(_, text)| text.parse::<i64>());
    let seconds = seconds.map_err(|_| HttpError::not_found("cannot parse value of timeout parameter"))?;
    let failed = |cause: String| {
        HttpError::internal(format!("checkpointing of {}/{}/{name} failed ({cause})", pod.namespace(), pod.name()))
    };
    let seconds = u32::try_from(seconds).map_err(|_| failed("the timeout is out of range".into()))?;
    let id = target.container(host, &pod).await.map_err(|error| failed(error.1))?;
    // The archive has everything that the container had in memory, its secrets too.
    let directory = host.options.root_dir.join("checkpoints");
    directories::create(&directory, 0o700).map_err(|error| failed(error.to_string()))?;
    let file = format!("checkpoint-{}_{}-{name}-{}.tar", pod.name(), pod.namespace(), Time::now().rfc3339());
    let location = directory.join(file).to_string_lossy().into_owned();
    let saved = host.runtime.checkpoint_container(&id, &location, Duration::from_secs(seconds.into())).await;
    saved.map_err(|status| failed(rpc_text(&status)))?;
    Ok(json!({"items": [location]}))
}
