//! `kubectl logs`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api_client::{Body, BoxError};
use api_types::{
    ApiObject,
    core::{ContainerState, Pod},
};
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::HttpError;
use crate::{
    blocking::Locks,
    host::Host,
    log::{self, LogOptions, Stream},
    spec,
    time::Time,
};

/// The chunks that are buffered between the log and the connection.
const BUFFERED_CHUNKS: usize = 1;
/// The most readers of one namespace's logs. One that does not read holds about a MiB in the buffers on its way.
const READERS_MAX: usize = 500;

/// By namespace. Each reader holds one reference.
static READERS: Locks<()> = Locks::new();

fn add_reader(namespace: &str) -> Result<Arc<()>, HttpError> {
    let reader = READERS.of(namespace);
    if Arc::strong_count(&reader) > READERS_MAX {
        let message = format!("the logs of namespace \"{namespace}\" already have {READERS_MAX} readers on this node");
        return Err(HttpError(StatusCode::TOO_MANY_REQUESTS, message));
    }
    Ok(reader)
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Query {
    options: LogOptions,
    follow: bool,
    previous: bool,
}

impl Query {
    fn read(query: &str) -> Result<Self, HttpError> {
        let unreadable = || HttpError::bad_request(r#"{"message": "Unable to decode query."}"#);
        let invalid = || HttpError(StatusCode::UNPROCESSABLE_ENTITY, r#"{"message": "Invalid request."}"#.into());
        let mut read = Self::default();
        let mut seconds = None;
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            let number = || value.parse::<i64>().map_err(|_| unreadable());
            let from =
                |least: i64| Ok::<_, HttpError>(u64::try_from(number()?).ok().filter(|value| *value >= least as u64));
            match key.as_ref() {
                "tail" | "tailLines" if value != "all" => {
                    read.options.tail = Some(from(0)?.ok_or_else(invalid)?);
                }
                "limitBytes" => read.options.limit = Some(from(1)?.ok_or_else(invalid)?),
                "sinceSeconds" => seconds = Some(from(1)?.ok_or_else(invalid)?),
                "sinceTime" => {
                    read.options.since = Time::parse(&value);
                    if read.options.since == Time(0) {
                        return Err(unreadable());
                    }
                }
                "timestamps" => read.options.timestamps = flag(&value),
                "follow" => read.follow = flag(&value),
                "previous" => read.previous = flag(&value),
                "stream" => {
                    read.options.stream = match value.as_ref() {
                        "All" => None,
                        "Stdout" => Some(Stream::Stdout),
                        "Stderr" => Some(Stream::Stderr),
                        _ => return Err(invalid()),
                    };
                }
                _ => {}
            }
        }
        if let Some(seconds) = seconds {
            if read.options.since != Time(0) {
                return Err(invalid());
            }
            let ago = Duration::from_secs(seconds).as_nanos();
            read.options.since = Time(Time::now().0.saturating_sub(i64::try_from(ago).unwrap_or(i64::MAX)));
        }
        if read.options.stream.is_some() && read.options.tail.is_some() {
            return Err(invalid());
        }
        Ok(read)
    }
}

/// As in the API's queries, anything but an explicit false is true.
fn flag(value: &str) -> bool {
    !matches!(value, "false" | "0" | "False" | "FALSE" | "f" | "F")
}

pub async fn handle(host: &Arc<Host>, names: (&str, &str, &str), query: &str) -> Result<Response<Body>, HttpError> {
    let (namespace, name, container) = names;
    let query = Query::read(query)?;
    let pod = host.status_cache.find(namespace, name);
    let pod = pod.ok_or_else(|| HttpError::not_found(format!("pod \"{name}\" does not exist")))?;
    let now = pod.borrow().clone();
    if spec::container(&now, container).is_none() {
        return Err(HttpError::not_found(format!("container \"{container}\" not found in pod \"{name}\"")));
    }
    let id = container_id(&now, container, query.previous)?;
    let id = id.split_once("://").map_or(id, |(_, id)| id).to_owned();
    let reader = add_reader(namespace)?;
    let path = path(host, &id).await?;

    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    host::task::spawn(async move {
        let ended = query.follow.then(|| ended(pod, id));
        if let Err(error) = log::copy(&path, &query.options, ended, &sender).await {
            let _ = sender.send(Bytes::from(format!("failed to read the log: {error}\n"))).await;
        }
    });
    let chunks = ReceiverStream::new(receiver).map(move |chunk| {
        // The body owns this closure, and so the reference.
        let _reader = &reader;
        Ok::<_, BoxError>(Frame::data(chunk))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(chunks)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}

/// The path of the container's log file.
async fn path(host: &Host, id: &str) -> Result<PathBuf, HttpError> {
    let status = host.runtime.container_status(id).await;
    let status = status.map_err(|status| {
        HttpError::bad_request(format!(
            "unable to retrieve container logs for {}://{id}: {}",
            host.runtime_name,
            status.message()
        ))
    })?;
    Ok(PathBuf::from(status.log_path))
}

async fn ended(mut pod: watch::Receiver<Arc<Pod>>, id: String) {
    let runs = |pod: &Pod| {
        spec::container_statuses(pod).any(|status| status.container_id.ends_with(&id) && status.state.running.is_some())
    };
    // An error means that the pod is gone.
    let _ = pod.wait_for(|pod| !runs(pod)).await;
}

/// The id of the container instance whose log is requested, or the reason why there is none.
fn container_id<'a>(pod: &'a Pod, container: &str, previous: bool) -> Result<&'a str, HttpError> {
    let about = format!("container \"{container}\" in pod \"{}\"", pod.name());
    let status = spec::container_statuses(pod).find(|status| status.name == container);
    let status = status.ok_or_else(|| HttpError::bad_request(format!("{about} is not available")))?;
    let terminated_id = |state: &'a ContainerState| state.terminated.as_ref()?.container_id.non_empty();
    if previous {
        let id = terminated_id(&status.last_state);
        return id.ok_or_else(|| HttpError::bad_request(format!("previous terminated {about} not found")));
    }
    if status.state.running.is_some() {
        return Ok(&status.container_id);
    }
    if let Some(id) = terminated_id(&status.state).or(terminated_id(&status.last_state)) {
        return Ok(id);
    }
    if status.state.terminated.is_some() || status.last_state.terminated.is_some() {
        return Err(HttpError::bad_request(format!("{about} is terminated")));
    }
    let reason = match status.state.waiting.as_ref().map_or("", |waiting| waiting.reason.as_str()) {
        "ErrImagePull" => "image can't be pulled",
        "ImagePullBackOff" => "trying and failing to pull image",
        reason => reason,
    };
    Err(HttpError::bad_request(format!("{about} is waiting to start: {reason}")))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn queries_are_validated() {
        let read = |query| Query::read(query).map_err(|HttpError(code, _)| code.as_u16());
        let query = read("follow=true&tailLines=5&timestamps=true&previous=false").unwrap();
        assert!(query.follow && query.options.timestamps && !query.previous);
        assert_eq!(query.options.tail, Some(5));
        assert_eq!(read("tail=all").unwrap(), Query::default());
        assert_eq!(read("tailLines=x"), Err(400));
        for bad in ["tailLines=-1", "limitBytes=0", "sinceSeconds=1&sinceTime=2026-01-01T00:00:00Z"] {
            assert_eq!(read(bad), Err(422), "{bad}");
        }
    }

    #[test]
    fn the_current_or_previous_instance_is_chosen() {
        fn container_id<'a>(pod: &'a Pod, container: &str, previous: bool) -> Result<&'a str, String> {
            super::container_id(pod, container, previous).map_err(|HttpError(_, message)| message)
        }
        let pod = |state, last| {
            let pod = json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [
                {"name": "c", "containerID": "containerd://2", "state": state, "lastState": last},
            ]}});
            Pod::from_json(&pod).unwrap()
        };
        let ended = json!({"terminated": {"containerID": "containerd://1"}});
        let running = pod(json!({"running": {}}), ended.clone());
        assert_eq!(
            (container_id(&running, "c", false), container_id(&running, "c", true)),
            (Ok("containerd://2"), Ok("containerd://1"))
        );
        let waiting = json!({"waiting": {"reason": "ContainerCreating"}});
        assert_eq!(container_id(&pod(waiting.clone(), ended), "c", false), Ok("containerd://1"));
        let fresh = pod(waiting, json!({}));
        let text = "container \"c\" in pod \"p\" is waiting to start: ContainerCreating";
        assert_eq!(container_id(&fresh, "c", false), Err(text.into()));
        assert_eq!(
            container_id(&fresh, "c", true),
            Err("previous terminated container \"c\" in pod \"p\" not found".into())
        );
    }

    #[test]
    fn readers_are_limited_for_each_namespace() {
        let mut readers: Vec<_> = (0..=READERS_MAX).filter_map(|_| add_reader("crowded").ok()).collect();
        assert_eq!(readers.len(), READERS_MAX);
        assert!(add_reader("quiet").is_ok());
        readers.pop();
        assert!(add_reader("crowded").is_ok());
    }
}
