//! Creates the planned objects, and then gives them their owners back. It changes no object that it did not create, except
//! a released volume and the `default` service account that a controller adds to an undeleted namespace.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, ensure};
use api_client::{Client, Error, Patch, Resource, resource::NAMESPACES};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use terminal::output::print;
use tokio::time::{Instant, sleep};

use super::{
    claims,
    plan::{self, FORMER_UID, Step, kind, remove},
};
use crate::history::kinds;

/// How long a definition that was just created may take to be served.
const SERVED_TIMEOUT: Duration = Duration::from_secs(30);
const SERVED_INTERVAL: Duration = Duration::from_millis(200);
/// How often a write is repeated after 429, as in client-go.
const RETRIES: usize = 10;

struct Run<'a> {
    client: &'a Client,
    definitions: &'a [Object],
    dry_run: bool,
    /// The former uids of the objects that this run has created, or would create.
    created: Vec<&'a str>,
    has_created_namespace: bool,
}

/// Prints a line for each object, and returns how many failed.
pub async fn run(client: &Client, steps: &[Step], definitions: &[Object], dry_run: bool) -> anyhow::Result<usize> {
    let mut run = Run { client, definitions, dry_run, created: Vec::new(), has_created_namespace: false };
    run.check_container(&steps[0].object).await?;
    let (mut failed, mut skipped, mut restored) = (0, BTreeMap::<_, Vec<String>>::new(), Vec::new());
    for Step { object, skipped: reason } in steps {
        if let Some(reason) = reason {
            skipped.entry(*reason).or_default().push(shown(object));
            continue;
        }
        match run.create(object).await {
            Ok(Some(notes)) => {
                report(if dry_run { "would create" } else { "created" }, object, &notes)?;
                restored.push(object);
            }
            Ok(None) => {
                report("exists", object, &["it is left as it is".into()])?;
                restored.push(object);
            }
            Err(error) => {
                report("failed", object, &[format!("{error:#}")])?;
                failed += 1;
            }
        }
    }
    for object in restored {
        match run.restore_owners(object).await {
            Ok(lost) if lost.is_empty() => {}
            Ok(lost) => report("unowned", object, &lost)?,
            Err(error) => {
                report("failed", object, &[format!("its owners were not set: {error:#}")])?;
                failed += 1;
            }
        }
    }
    for (reason, names) in skipped {
        print(&format!("{:12} {}: {reason}\n", "skipped", names.join(", ")))?;
    }
    Ok(failed)
}

fn shown(typed: &Object) -> String {
    let name = if typed.name().is_empty() { typed.text("/name") } else { typed.name() };
    format!("{}/{name}", typed.text("/kind").to_ascii_lowercase()).escape_debug().to_string()
}

fn report(outcome: &str, object: &Object, notes: &[String]) -> std::io::Result<()> {
    print(&format!("{outcome:12} {}{}{}\n", shown(object), if notes.is_empty() { "" } else { ": " }, notes.join("; ")))
}

pub async fn find(client: &Client, resource: &Resource, namespace: &str, name: &str) -> Result<Option<Object>, Error> {
    match client.get(resource, namespace, name).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// Repeats a write that the server has asked to wait. A large namespace exceeds what a client may write at once.
async fn retry_throttled<T, F: Future<Output = Result<T, Error>>>(write: impl Fn() -> F) -> Result<T, Error> {
    for _ in 0..RETRIES {
        match write().await {
            Err(error) if error.code() == Some(429) => sleep(error.retry_after().ok_or(error)?).await,
            result => return result,
        }
    }
    write().await
}

impl<'a> Run<'a> {
    fn resource(&self, typed: &Object) -> anyhow::Result<Resource> {
        kinds::resource(typed, self.definitions).context("its CustomResourceDefinition is gone; undelete that first")
    }

    /// Nothing can be created in a namespace that is gone, or that is still being deleted.
    async fn check_container(&self, first: &Object) -> anyhow::Result<()> {
        let name = if kind(first) == "Namespace" { first.name() } else { first.namespace() };
        if name.is_empty() {
            return Ok(());
        }
        let found = find(self.client, &NAMESPACES, "", name).await?;
        ensure!(!found.as_ref().is_some_and(Object::is_deleted), "the namespace {name} is still being deleted");
        ensure!(
            found.is_some() || kind(first) == "Namespace",
            "the namespace is gone too: `rudder undelete namespace/{name}` brings back all of it, or create it"
        );
        Ok(())
    }

    /// Returns what the user should know about the new object. None if one of that name exists.
    async fn create(&mut self, stored: &'a Object) -> anyhow::Result<Option<Vec<String>>> {
        let (resource, mut object, mut notes) = (self.resource(stored)?, plan::manifest(stored), Vec::new());
        if let Some(found) = find(self.client, &resource, stored.namespace(), stored.name()).await? {
            ensure!(!found.is_deleted(), "it is still being deleted");
            return self.fill_default_account(&resource, &object).await;
        }
        match kind(stored) {
            "PersistentVolumeClaim" => {
                notes.extend(claims::prepare(self.client, &mut object, stored.uid(), self.dry_run).await?)
            }
            "PersistentVolume" => notes.push("its data is there only if it was not deleted with it".into()),
            "RoleBinding" | "ClusterRoleBinding" => notes.push("it grants its permissions again".into()),
            "Job" => notes.push("it runs again".into()),
            _ => {}
        }
        let deadline = Instant::now() + SERVED_TIMEOUT;
        while let Some(Err(error)) =
            if self.dry_run { None } else { Some(retry_throttled(|| self.client.create(&resource, &object)).await) }
        {
            if error.is_already_exists() {
                return self.fill_default_account(&resource, &object).await;
            } else if kind(stored) == "Service"
                && let Some(note) = release_taken(&mut object, &error.to_string())
            {
                notes.push(note);
            } else if error.is_not_found() && self.has_created_definition() && Instant::now() < deadline {
                sleep(SERVED_INTERVAL).await;
            } else {
                return Err(error.into());
            }
        }
        self.created.push(stored.uid());
        self.has_created_namespace |= kind(stored) == "Namespace";
        Ok(Some(notes))
    }

    fn has_created_definition(&self) -> bool {
        self.definitions.iter().any(|definition| self.created.contains(&definition.uid()))
    }

    /// A controller adds an empty `default` service account to a new namespace at once, without the pull secrets.
    async fn fill_default_account(&self, resource: &Resource, object: &Object) -> anyhow::Result<Option<Vec<String>>> {
        if !self.has_created_namespace || kind(object) != "ServiceAccount" || object.name() != "default" {
            return Ok(None);
        }
        let mut patch = object.clone();
        remove(&mut patch, "/metadata", &["managedFields"]);
        self.client.patch(resource, object.namespace(), object.name(), &Patch::Merge(patch)).await?;
        Ok(Some(Vec::new()))
    }

    /// Points an undeleted object to the present uids of its owners. Returns the owners that are gone: a reference to one
    /// of them would make the garbage collector delete the object again.
    async fn restore_owners(&self, stored: &Object) -> anyhow::Result<Vec<String>> {
        let (mut owners, mut lost) = (Vec::new(), Vec::new());
        for owner in stored.items("/metadata/ownerReferences") {
            let (uid, mut owner) = (owner.text("/uid"), owner.clone());
            let found = match kinds::resource(&owner, self.definitions) {
                Some(resource) => find(self.client, &resource, stored.namespace(), owner.text("/name")).await?,
                None => None,
            };
            match found.filter(|found| {
                !found.is_deleted() && (found.uid() == uid || found.annotation(FORMER_UID) == Some(uid))
            }) {
                Some(found) => {
                    owner["uid"] = found.uid().into();
                    owners.push(owner);
                }
                None if self.dry_run && self.created.contains(&uid) => {}
                None => lost.push(format!("its owner {} is gone", shown(&owner))),
            }
        }
        if !self.dry_run && !owners.is_empty() {
            let resource = self.resource(stored)?;
            let found = self.client.get(&resource, stored.namespace(), stored.name()).await?;
            if found.annotation(FORMER_UID) == Some(stored.uid()) && found.items("/metadata/ownerReferences").is_empty()
            {
                let patch = Patch::Merge(json!({"metadata": {"uid": found.uid(), "ownerReferences": owners}}));
                retry_throttled(|| self.client.patch(&resource, stored.namespace(), stored.name(), &patch)).await?;
            }
        }
        Ok(if self.created.contains(&stored.uid()) { lost } else { Vec::new() })
    }
}

/// Removes from a Service the address or the node port that the API server has refused, and says so.
fn release_taken(service: &mut Object, refusal: &str) -> Option<String> {
    let address = service.text("/spec/clusterIP").to_owned();
    if refusal.contains("spec.clusterIP") && !["", "None"].contains(&address.as_str()) {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
        return Some(format!("its address {address} is taken, so it gets another"));
    }
    let ports = (0..service.items("/spec/ports").len())
        .filter(|index| refusal.contains(&format!("spec.ports[{index}].nodePort")));
    let health =
        refusal.to_ascii_lowercase().contains("healthcheck").then(|| ("/spec".to_owned(), "healthCheckNodePort"));
    let (parent, field) = ports.map(|index| (format!("/spec/ports/{index}"), "nodePort")).chain(health).next()?;
    let port = service.int(&format!("{parent}/{field}"))?;
    remove(service, &parent, &[field]);
    Some(format!("its node port {port} is taken, so it gets another"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_throttled_write_waits_as_asked_but_not_for_ever() {
        let refused_for = async |seconds: u64| {
            let began = Instant::now();
            let write = || {
                let status = Box::new(json!({"details": {"retryAfterSeconds": 7}}));
                let refusal = Error::Status { code: 429, reason: String::new(), message: String::new(), status };
                std::future::ready(if began.elapsed().as_secs() < seconds { Err(refusal) } else { Ok(()) })
            };
            (retry_throttled(write).await.is_ok(), began.elapsed().as_secs())
        };
        assert_eq!(refused_for(10).await, (true, 14));
        assert_eq!(refused_for(1000).await, (false, 70));
    }
}
