//! What must hold for one generated object: each write is refused or reads back equal, a bystander's pod still starts,
//! and the object can be deleted. A panic anywhere fails the run through the hook of [`Cluster`](crate::run::Cluster).

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api_client::{Body, Client, body};
use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::BodyExt;
use object_generator::Case;
use schema::{Encoding, Object, ObjectExt, Shape, Strictness};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::compare::{difference, find_altered};
use crate::{
    actors::USER,
    link,
    world::{World, tell},
};

pub const NAMESPACE: &str = "tenant";
const JSON: &str = "application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
/// How long the controllers get for an object. A CronJob gets a minute more.
const WORK: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(120);
/// More writes for one object within its quota mean that a controller is in a loop.
const WRITES_MAX: usize = 1000;

#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    pub failure: Option<String>,
    /// The status of each write.
    pub codes: Vec<u16>,
    pub cpu_seconds: f64,
    pub stretched: Option<String>,
}

struct User(Client);

impl User {
    fn new(world: &'static World) -> Self {
        Self(link::client(world, USER, USER, &CancellationToken::new()))
    }

    /// `media_type` is that of the body, and for a GET that of the response.
    async fn open(&self, method: &str, path: &str, media_type: &str, content: Vec<u8>) -> Result<Response<Body>> {
        let name = if method == "GET" { header::ACCEPT } else { header::CONTENT_TYPE };
        Ok(self
            .0
            .send(Request::builder().method(method).uri(path).header(name, media_type).body(body(content))?)
            .await?)
    }

    async fn send(&self, method: &str, path: &str, media_type: &str, content: Vec<u8>) -> Result<(u16, Bytes)> {
        let (head, content) = self.open(method, path, media_type, content).await?.into_parts();
        let content = content.collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
        // As upstream, server-side apply answers 500 to duplicate list keys, and to a value that its type cannot hold.
        let refusals = ["failed to create typed patch object", "unable to convert unstructured object"];
        let is_refusal = refusals.iter().any(|text| excerpt(&content).contains(text));
        ensure!(
            !head.status.is_server_error() || is_refusal,
            "{method} {path}: {}: {}",
            head.status,
            excerpt(&content)
        );
        Ok((head.status.as_u16(), content))
    }

    async fn get(&self, path: &str, media_type: &str) -> Result<Option<Bytes>> {
        match self.send("GET", path, media_type, Vec::new()).await? {
            (200, content) => Ok(Some(content)),
            (404, _) => Ok(None),
            (code, content) => bail!("GET {path}: {code}: {}", excerpt(&content)),
        }
    }

    async fn create(&self, object: &Object) -> Result<()> {
        let api_version = object.text("/apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = schema::resource_of_kind(group, version, object.text("/kind")).context("an unknown kind")?;
        let path = object_generator::collection(resource, object.namespace());
        let (code, content) = self.send("POST", &path, JSON, object.to_string().into()).await?;
        ensure!(code == 201, "POST {path}: {}", excerpt(&content));
        Ok(())
    }
}

fn excerpt(content: &[u8]) -> String {
    String::from_utf8_lossy(&content[..content.len().min(600)]).into_owned()
}

fn parse(content: &[u8]) -> Result<Object> {
    serde_json::from_slice(content).with_context(|| format!("an unreadable response: {}", excerpt(content)))
}

pub async fn set_up(world: &'static World) -> Result<()> {
    // The invariants of the scenes assume a user who does nothing odd, such as writing a status.
    world.history.lock().is_unchecked = true;
    let file = schema::codec::decode_untyped(include_bytes!("setup.yaml"), Encoding::Yaml, Strictness::Strict)?.object;
    for object in file.items("/objects") {
        User::new(world).create(object).await?;
        sleep(WORK).await;
    }
    Ok(())
}

fn cpu_seconds() -> f64 {
    // SAFETY: zero is a valid value of the struct, and the pointer is valid during the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}

pub async fn run(world: &'static World, case: &Case) -> Report {
    let began = cpu_seconds();
    let mut codes = Vec::new();
    let mut failures = world.failure.subscribe();
    let writes_max = world.trace.lock().writes + WRITES_MAX;
    tokio::select! {
        biased;
        _ = failures.wait_for(Option::is_some) => {}
        () = world.until(|_| world.trace.lock().writes > writes_max) => world.fail("the writes never stop"),
        checked = check(world, case, &mut codes) => checked.unwrap_or_else(|error| world.fail(format_args!("{error:#}"))),
    }
    let failure = world.failure.borrow().clone();
    Report { failure, codes, cpu_seconds: cpu_seconds() - began, stretched: case.stretched.clone() }
}

async fn check(world: &'static World, case: &Case, codes: &mut Vec<u16>) -> Result<()> {
    let user = User::new(world);
    for request in &case.requests {
        let what = format!("{} {} as {}", request.method, request.path, request.content_type);
        let before = *world.revision.borrow();
        let (code, content) =
            user.send(request.method, &request.path, request.content_type, request.body.clone()).await?;
        tell(format_args!("{what}: {}\n{code} {}", String::from_utf8_lossy(&request.body), excerpt(&content)));
        codes.push(code);
        let response = parse(&content)?;
        if code >= 300 && codes.len() == 1 {
            break;
        }
        if let (..300, Some(sent)) = (code, &request.sent) {
            if let Some(altered) = find_altered(sent, &response, &Shape::Struct(case.resource.schema.clone())) {
                bail!("{what} alters {altered}");
            }
            // An update of a terminating object may remove it instead.
            if !response.is_deleted() {
                read_back(&user, case, &response, before).await.context(what)?;
            }
        }
        sleep(WORK).await;
    }
    if case.resource.plural == "cronjobs" {
        sleep(Duration::from_secs(60)).await;
    }
    let spec = json!({"containers": [{"name": "main", "image": "v1"}]});
    user.create(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "bystander"}, "spec": spec}),
    )
    .await?;
    let runs =
        world.until(|all| all.get("pods", "bystander", "a").is_some_and(|pod| pod["status"]["phase"] == "Running"));
    timeout(TIMEOUT, runs).await.context("the bystander's pod does not start")?;
    if case.resource.stored.is_some() {
        timeout(TIMEOUT, delete(&user, &case.path)).await.context("the object cannot be deleted")??;
        sleep(WORK).await;
    }
    Ok(())
}

/// Checks that every kind of read returns what a write has returned. `before` is a revision from before the write.
async fn read_back(user: &User, case: &Case, written: &Object, before: i64) -> Result<()> {
    let version = written.resource_version();
    let equal = |read: &Object, how: &str| match difference(written, read) {
        Some(difference) => bail!("{how} differs at {difference}"),
        None => Ok(()),
    };
    // A controller may have changed or deleted the object by now.
    for (media_type, encoding) in [(JSON, Encoding::Json), (PROTOBUF, Encoding::Protobuf)] {
        let Some(content) = user.get(&case.path, media_type).await? else { continue };
        let decode = |content: &[u8], encoding| {
            let mut object = schema::decode(content, &case.resource.schema, encoding, Strictness::Ignore)?.object;
            // Protobuf has no kinds within an object.
            let claims = object.pointer_mut("/spec/volumeClaimTemplates").and_then(Object::as_array_mut);
            for claim in claims.into_iter().flatten().filter_map(Object::as_object_mut) {
                claim.retain(|name, _| name != "kind" && name != "apiVersion");
            }
            anyhow::Ok(object)
        };
        let read = decode(&content, encoding).with_context(|| format!("a get as {media_type}"))?;
        if read.resource_version() == version
            && let Some(difference) = difference(&decode(written.to_string().as_bytes(), Encoding::Json)?, &read)
        {
            bail!("a get as {media_type} differs at {difference}");
        }
    }
    user.get(&case.path, TABLE).await?;

    let (collection, name) = case.path.rsplit_once('/').context("a path has a name")?;
    let selected = format!("{collection}?fieldSelector=metadata.name%3D{name}");
    let list = user.get(&format!("{selected}&resourceVersion={version}&resourceVersionMatch=Exact"), JSON).await?;
    let mut item = parse(&list.context("the list is not found")?)?["items"][0].take();
    ensure!(item.is_object(), "a list lacks the object");
    (item["kind"], item["apiVersion"]) = (written["kind"].clone(), written["apiVersion"].clone());
    equal(&item, "a list")?;

    // A write that changes nothing has no event.
    if version.parse::<i64>()? > before {
        let path = format!("{selected}&watch=true&resourceVersion={}", version.parse::<i64>()? - 1);
        let mut events = user.open("GET", &path, JSON, Vec::new()).await?.into_body();
        let mut line = Vec::new();
        while !line.contains(&b'\n') {
            let frame = timeout(TIMEOUT, events.frame()).await.ok().flatten().context("a watch lacks the object")?;
            line.extend_from_slice(&frame.map_err(anyhow::Error::from_boxed)?.into_data().unwrap_or_default());
        }
        equal(&parse(line.split(|byte| *byte == b'\n').next().unwrap_or_default())?["object"], "a watch")?;
    }
    Ok(())
}

/// Deletes the object as its owner would, and then by force.
async fn delete(user: &User, path: &str) -> Result<()> {
    let mut query = "";
    loop {
        let (code, content) = user.send("DELETE", &format!("{path}{query}"), JSON, Vec::new()).await?;
        ensure!(matches!(code, 200 | 202 | 404 | 409), "DELETE {path}: {}", excerpt(&content));
        if user.get(path, JSON).await?.is_none() {
            return Ok(());
        }
        sleep(WORK).await;
        let patch = br#"{"metadata": {"finalizers": null}}"#;
        let (code, content) = user.send("PATCH", path, "application/merge-patch+json", patch.into()).await?;
        ensure!(matches!(code, 200 | 404), "the finalizers cannot be removed: {}", excerpt(&content));
        query = "?gracePeriodSeconds=0";
    }
}
