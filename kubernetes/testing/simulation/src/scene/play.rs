//! Runs the steps of a scene as the cluster's administrator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use api_client::{Client, Error, Patch, Resource};
use futures::future::try_join_all;
use http::Method;
use schema::{Object, ObjectExt, patch::apply_merge_patch};
use serde_json::json;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Scene, Step};
use crate::{
    actors::USER,
    control_plane,
    expectation::{Bounds, Expectation},
    faults, host, kubelet, link,
    pattern::{self, Selection},
    world::{World, tell},
};

/// How long one step may take. All faults of a run together heal sooner.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
const RETRY_PERIOD: Duration = Duration::from_secs(2);

struct Player {
    world: &'static World,
    client: Client,
    remembered: BTreeMap<String, String>,
    /// Faults delay the controllers and make them repeat requests.
    has_faults: bool,
    /// The second controller manager, and the token that stops it.
    manager: Option<(JoinHandle<Result<(), controllers::Error>>, CancellationToken)>,
}

pub async fn play(world: &'static World, scene: &Scene) -> Result<()> {
    let client = link::client(world, USER, USER, &CancellationToken::new());
    let has_faults = !world.schedule.lock().pending.is_empty();
    Player { world, client, remembered: BTreeMap::new(), has_faults, manager: None }.run_all(&scene.steps).await?;
    world.trace.lock().oldest_backup = *world.revision.borrow();
    Ok(())
}

fn merged(object: Object) -> Result<Object> {
    let Object::Array(parts) = object else { return Ok(object) };
    let mut object = json!({});
    for part in parts {
        apply_merge_patch(&mut object, merged(part)?)?;
    }
    Ok(object)
}

/// The path of an object's collection, or with `name` of the object. The plural of a custom kind adds an `s`.
fn path(object: &Object, name: &str) -> String {
    let api_version = object.text("/apiVersion");
    let kind = object.text("/kind");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let built_in = schema::resource_of_kind(group, version, kind);
    // Objects are read from the store, whose version need not be served.
    let unserved = built_in.filter(|info| !info.is_default());
    let served = unserved.and_then(|info| schema::resource_versions(group, info.plural).find(|it| it.is_default()));
    let version = served.map_or(version, |served| served.version);
    let resource = Resource {
        group: group.to_owned().into(),
        version: version.to_owned().into(),
        plural: built_in.map_or_else(|| format!("{}s", kind.to_lowercase()).into(), |info| info.plural.into()),
        kind: kind.to_owned().into(),
        namespaced: built_in.is_none_or(|info| info.namespaced),
    };
    resource.path(if object.namespace().is_empty() { "default" } else { object.namespace() }, name)
}

/// An address that a crashed API server has reserved stays allocated until the next repair.
fn is_final(error: &Error) -> bool {
    matches!(error.code(), Some(400 | 422)) && !error.to_string().contains("already allocated")
}

/// Sends a request until it succeeds or fails in a way that `is_done` accepts, as when an earlier attempt was executed.
async fn insist<T, F>(send: impl Fn() -> F, is_done: impl Fn(&Error) -> bool) -> Result<()>
where
    F: Future<Output = Result<T, Error>>,
{
    let deadline = host::elapsed() + STEP_TIMEOUT;
    loop {
        match send().await {
            Err(error) if is_done(&error) => return Ok(()),
            Err(error) if is_final(&error) || host::elapsed() > deadline => bail!(error),
            Err(error) => tell(format_args!("the user tries again after: {error}")),
            Ok(_) => return Ok(()),
        }
        sleep(RETRY_PERIOD).await;
    }
}

async fn create(client: &Client, object: &Object) -> Result<()> {
    let send = || async {
        match client.ask(Method::POST, &path(object, ""), Some(object)).await {
            // A quota or an allocated address refuses a repeated create before its name is found to exist.
            Err(error) if matches!(error.code(), Some(403 | 422)) => {
                client.ask(Method::GET, &path(object, object.name()), None).await.map_err(|_| error)
            }
            created => created,
        }
    };
    insist(send, Error::is_already_exists).await
}

impl Player {
    async fn run_all(&mut self, steps: &[Object]) -> Result<()> {
        for (index, step) in steps.iter().enumerate() {
            self.world.trace.lock().oldest_backup = *self.world.revision.borrow();
            let result = match step.as_array() {
                Some(steps) => Box::pin(self.run_all(steps)).await,
                None => {
                    tell(format_args!("STEP {}: {step}", index + 1));
                    Box::pin(self.run(step.clone())).await
                }
            };
            result.with_context(|| format!("step {}", index + 1))?;
        }
        Ok(())
    }

    async fn run(&mut self, mut step: Object) -> Result<()> {
        let world = self.world;
        let client = &self.client;
        // The variables in repeated steps get their values when each of them runs.
        if step.get("repeat").is_none() {
            pattern::substitute(&mut step, &self.remembered, &world.objects.lock())?;
        }
        match serde_json::from_value(step)? {
            Step::Create(object) => create(client, &merged(object)?).await?,
            Step::CreateAs { node, object } => {
                create(&link::client(world, &node, USER, &CancellationToken::new()), &object).await?;
            }
            Step::Patch { of, subresource, with } => {
                let patch = Patch::Merge(with);
                let suffix = subresource.map(|name| format!("/{name}")).unwrap_or_default();
                for object in self.select(&of)? {
                    let path = path(&object, object.name()) + &suffix;
                    insist(|| client.patch_bytes(path.clone(), &patch), Error::is_not_found).await?;
                }
            }
            Step::Replace { of, subresource, with } => {
                for object in self.select(&of)? {
                    let path = format!("{}/{subresource}", path(&object, object.name()));
                    let replace = || async {
                        let mut live = client.ask(Method::GET, &self::path(&object, object.name()), None).await?;
                        for (field, value) in with.as_object().into_iter().flatten() {
                            live[field] = value.clone();
                        }
                        client.ask(Method::PUT, &path, Some(&live)).await
                    };
                    insist(replace, Error::is_not_found).await?;
                }
            }
            Step::Delete { of, options } => {
                for object in self.select(&of)? {
                    let path = path(&object, object.name());
                    let mut options = options.clone().unwrap_or_default();
                    options["preconditions"] = json!({"uid": object.uid()});
                    let is_gone = |error: &Error| error.is_not_found() || error.is_conflict();
                    insist(|| client.ask(Method::DELETE, &path, Some(&options)), is_gone).await?;
                }
            }
            Step::Evict(of) => drop(try_join_all(self.select(&of)?.iter().map(|pod| evict(client, pod))).await?),
            Step::Expect(expectation) => self.expect(&expectation).await?,
            Step::All { of, has } => {
                let selection = Selection::parse(&of)?;
                let holds =
                    world.until(|objects| selection.find(objects).iter().all(|one| pattern::matches(&has, one)));
                timeout(STEP_TIMEOUT, holds).await.with_context(|| format!("never true: all {of} have {has}"))?;
            }
            Step::Gone(of) => self.expect(&Expectation::none_of(of)).await?,
            Step::Check(expectation) => expectation.check(&world.objects.lock()).context("not true")?,
            Step::Always(expectation) => self.keep(expectation)?,
            Step::Keep { seconds, expect } => {
                self.keep(expect)?;
                sleep(Duration::from_secs(seconds)).await;
                world.kept.lock().pop();
            }
            Step::Wait(seconds) => sleep(Duration::from_secs(seconds)).await,
            Step::Repeat { times, steps } => {
                for n in 0..times {
                    self.remembered.insert("n".into(), n.to_string());
                    self.run_all(&steps).await?;
                }
            }
            Step::Refuse(refusal) => world.requests.lock().refusals.push(refusal),
            Step::Allow => world.requests.lock().refusals.clear(),
            Step::Requests { matching, count, at_least, at_most } => {
                let requests = world.requests.lock();
                let bounds = Bounds::new(count, at_least, at_most);
                let found = requests.matching(&matching);
                let number = found.len();
                let shown = found[..found.len().min(5)].join("\n  ");
                ensure!(
                    self.has_faults || bounds.contains(number),
                    "{number} requests are {matching}, not {bounds}\n  {shown}"
                );
            }
            Step::ForgetRequests => world.requests.lock().log.clear(),
            Step::Remember { name, value } => drop(self.remembered.insert(name, value)),
            Step::Node { name, state } => {
                world.machines.lock().get_mut(&name).context("no such node")?.intended = state;
                kubelet::set_state(world, &name, state);
            }
            Step::Servers(names) => drop(world.servers.send_replace(names)),
            Step::Stall { resource, seconds } => {
                world.disturbances.lock().stall(&resource, Duration::from_secs(seconds))
            }
            Step::JumpDays(days) => {
                host::jump(Duration::from_secs(days * 86_400));
                faults::restart_controllers(world).await;
            }
            Step::JumpSeconds(seconds) => host::jump(Duration::from_secs(seconds)),
            Step::RestartControllers => faults::restart_controllers(world).await,
            Step::StartManager(names) => {
                let stop = CancellationToken::new();
                self.manager =
                    Some((tokio::spawn(control_plane::standalone_manager(world, names, stop.clone())), stop));
            }
            Step::EndManager { error, within } => {
                let (manager, stop) = self.manager.take().context("no manager runs")?;
                if error.is_none() {
                    stop.cancel();
                }
                let ended = timeout(Duration::from_secs(within), manager).await.context("the manager goes on")??;
                ensure!(ended.as_ref().err().map(ToString::to_string) == error, "the manager ended with {ended:?}");
            }
        }
        Ok(())
    }

    fn keep(&self, expectation: Expectation) -> Result<()> {
        expectation.check(&self.world.objects.lock()).context("not true")?;
        self.world.kept.lock().push(expectation);
        Ok(())
    }

    fn select(&self, selection: &str) -> Result<Vec<Arc<Object>>> {
        let found = Selection::parse(selection)?.find(&self.world.objects.lock());
        ensure!(!found.is_empty(), "{selection} selects nothing");
        Ok(found)
    }

    async fn expect(&self, expectation: &Expectation) -> Result<()> {
        let selection = expectation.selection()?;
        let limit = expectation.within.filter(|_| !self.has_faults).map_or(STEP_TIMEOUT, Duration::from_secs);
        if timeout(limit, self.world.until(|objects| expectation.holds(&selection, objects))).await.is_err() {
            expectation.check(&self.world.objects.lock()).with_context(|| format!("not true after {limit:?}"))?;
        }
        Ok(())
    }
}

async fn evict(client: &Client, pod: &Object) -> Result<()> {
    let path = format!("{}/eviction", path(pod, pod.name()));
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name()}});
    insist(|| client.ask(Method::POST, &path, Some(&eviction)), Error::is_not_found).await
}
