//! Creates the planned objects, and then gives them their owners back. It changes no object that it did not create, except
//! the volumes of its claims and the `default` service account that a controller adds to an undeleted namespace.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Error, Patch, Resource, resource::NAMESPACES};
use backup::stored;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use terminal::{output::print, progress};
use tokio::time::{Instant, sleep};

use super::{
    claims::{self, Data},
    data,
    plan::{self, FORMER_UID, Step, kind, remove},
    workloads,
};
use crate::history::{kinds, past::Past, volumes::is_local_path};

/// How long a definition that was just created may take to be served.
const SERVED_TIMEOUT: Duration = Duration::from_secs(30);
const SERVED_INTERVAL: Duration = Duration::from_millis(200);
/// How often a write is repeated after 429, as in client-go.
const RETRIES: usize = 10;
const CLAIM_KEYS: &str = "/registry/persistentvolumeclaims/";

pub struct Request<'a> {
    /// The object that the command names.
    pub root: &'a Object,
    pub steps: &'a [Step],
    /// The store's keys of the objects that could not be read.
    pub unreadable: &'a [String],
    pub definitions: &'a [Object],
    /// The value of `--at` that gives these objects.
    pub moment: String,
    pub allows_empty: bool,
    pub dry_run: bool,
}

struct Run<'a> {
    client: &'a Client,
    definitions: &'a [Object],
    dry_run: bool,
    /// The former uids of the objects that this run has created, or would create.
    created: Vec<&'a str>,
    has_created_namespace: bool,
    /// The namespace and the name of each claim that is not back. What may need one is not created.
    missing_claims: Vec<(&'a str, &'a str)>,
}

/// Prints a line for each object, and returns how many failed.
pub async fn run(client: &Client, past: &Past, request: &Request<'_>) -> anyhow::Result<usize> {
    let &Request { root, steps, unreadable, definitions, ref moment, allows_empty, dry_run } = request;
    let missing_claims = unreadable.iter().filter_map(|key| key.strip_prefix(CLAIM_KEYS)?.split_once('/')).collect();
    let mut run =
        Run { client, definitions, dry_run, created: Vec::new(), has_created_namespace: false, missing_claims };
    let deleting = run.deletion_in_progress(root).await?;
    let mut secured = Vec::new();
    for Step { object, skipped } in steps {
        let data = match kind(object) {
            "PersistentVolumeClaim" if skipped.is_none() => {
                claims::secure(client, past, object, deleting.is_some(), dry_run).await
            }
            "PersistentVolume" if skipped.is_none() => claims::check_volume(client, past, object).await,
            _ => Ok(Data::Unchanged),
        };
        secured.push(data.and_then(|data| {
            ensure!(allows_empty || !data.needs_consent(), "{}", data.refusal(object, moment));
            Ok(data)
        }));
    }
    if let Some(deleting) = deleting {
        for (Step { object, .. }, data) in steps.iter().zip(secured) {
            match data.map(|data| data.note(object, moment)) {
                Ok(None) => {}
                Ok(Some(note)) => report("waiting", object, &[note])?,
                Err(error) => report("failed", object, &[format!("{error:#}")])?,
            }
        }
        bail!("{}", still_deleting(&deleting));
    }
    let mut failed = 0;
    let mut skipped = BTreeMap::<_, Vec<String>>::new();
    let mut restored = Vec::new();
    let mut emptied = Vec::new();
    let mut awaited = Vec::new();
    let mut copied = Vec::new();
    for (Step { object, skipped: reason }, data) in steps.iter().zip(secured) {
        if let Some(reason) = reason {
            skipped.entry(*reason).or_default().push(shown(object));
            continue;
        }
        let outcome = async {
            let data = data?;
            let notes = run.create(object, &data).await?;
            anyhow::Ok((notes, run.fetch_volume_data(past, object).await?.unwrap_or(data)))
        };
        let (notes, data) = match outcome.await {
            Ok(outcome) => outcome,
            Err(error) => {
                report("failed", object, &[format!("{error:#}")])?;
                failed += 1;
                if kind(object) == "PersistentVolumeClaim" {
                    run.missing_claims.push((object.namespace(), object.name()));
                }
                continue;
            }
        };
        if let Some(mut notes) = notes {
            notes.extend(data.note(object, moment));
            report(if dry_run { "would create" } else { "created" }, object, &notes)?;
        } else {
            report("exists", object, &[data.note(object, moment).unwrap_or("it is left as it is".into())])?;
        }
        emptied.extend((data == Data::Gone).then(|| shown(object)));
        awaited.extend(data.is_awaited().then(|| shown(object)));
        copied.extend((matches!(data, Data::FromCopy(_) | Data::Reserved) && !dry_run).then_some(object));
        restored.push(object);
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
    for object in copied {
        let step = progress::Step::begin(&format!("Waiting for the data of {}", shown(object)));
        let outcome = data::await_return(client, claims::volume_name(object)).await;
        drop(step);
        if let Err(error) = outcome {
            report("failed", object, &[format!("{error:#}")])?;
            failed += 1;
        }
    }
    if !emptied.is_empty() {
        print(&format!("WARNING: the data of {} is gone.\n", emptied.join(", ")))?;
    }
    if !awaited.is_empty() {
        print(&format!("WARNING: the data of {} was not found. Pods wait for it.\n", awaited.join(", ")))?;
    }
    Ok(failed + awaited.len())
}

fn still_deleting(object: &Object) -> String {
    let finalizers: Vec<&str> = object.items("/metadata/finalizers").iter().filter_map(Object::as_str).collect();
    let cause = match kind(object) {
        "Namespace" => format!(" (`kubectl describe namespace {}` says what is left)", object.name()),
        "PersistentVolumeClaim" if finalizers == ["kubernetes.io/pvc-protection"] => " (a pod still uses it)".into(),
        _ if finalizers.is_empty() => String::new(),
        _ => format!(" (it has the finalizers {})", finalizers.join(", ").escape_debug()),
    };
    format!(
        "{} is still being deleted{cause}, which cannot be cancelled: repeat this command when it is gone",
        shown(object)
    )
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
pub async fn retry_throttled<T, F: Future<Output = Result<T, Error>>>(write: impl Fn() -> F) -> Result<T, Error> {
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

    /// Returns the object or its namespace if that is still being deleted. Fails if the namespace is gone.
    async fn deletion_in_progress(&self, root: &Object) -> anyhow::Result<Option<Object>> {
        let name = root.namespace();
        if !name.is_empty() {
            let namespace = find(self.client, &NAMESPACES, "", name).await?.with_context(|| {
                format!(
                    "the namespace is gone too: `rudder undelete namespace/{name}` brings back all of it, or create it"
                )
            })?;
            if namespace.is_deleted() {
                return Ok(Some(namespace));
            }
        }
        Ok(find(self.client, &self.resource(root)?, name, root.name()).await?.filter(Object::is_deleted))
    }

    /// Gives a custom object that is stored in a retired version the version of `resource`, as the API server would.
    fn convert(&self, object: &mut Object, resource: &Resource) -> anyhow::Result<()> {
        let stored = stored::group_version(object).1;
        if stored != resource.version {
            let definition = kinds::definition_of(object, self.definitions);
            ensure!(
                definition.is_none_or(|definition| definition.text("/spec/conversion/strategy") != "Webhook"),
                "it is stored as {stored}, which only a webhook converts: set `served: true` for that version in its \
                 CustomResourceDefinition while you repeat this command"
            );
            object["apiVersion"] = resource.api_version().into_owned().into();
        }
        Ok(())
    }

    /// Returns what the user should know about the new object. None if one of that name exists.
    async fn create(&mut self, stored: &'a Object, data: &Data) -> anyhow::Result<Option<Vec<String>>> {
        let resource = self.resource(stored)?;
        let mut object = plan::manifest(stored);
        let mut notes = Vec::new();
        if let Some(found) = find(self.client, &resource, stored.namespace(), stored.name()).await? {
            ensure!(!found.is_deleted(), "it is still being deleted");
            return self.fill_default_account(&resource, &object).await;
        }
        let is_needed = |(namespace, claim): &&(&str, &str)| workloads::may_need(stored, namespace, claim);
        if let Some((_, claim)) = self.missing_claims.iter().find(is_needed) {
            bail!("it is not created without the data of persistentvolumeclaim/{claim}");
        }
        self.convert(&mut object, &resource)?;
        match kind(stored) {
            "PersistentVolumeClaim" => claims::unbind(&mut object, data),
            "PersistentVolume" if !is_local_path(stored) => notes.push("its data is there only if it was kept".into()),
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

    /// Gets the data of an undeleted local-path PersistentVolume back. `None` for any other object.
    async fn fetch_volume_data(&self, past: &Past, stored: &Object) -> anyhow::Result<Option<Data>> {
        if kind(stored) != "PersistentVolume" || !is_local_path(stored) {
            return Ok(None);
        }
        let found = data::find(self.client, past, stored, false).await?;
        if !self.dry_run {
            data::request(self.client, stored.name(), &found).await?;
        }
        Ok(Some(found.data))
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
        let mut owners = Vec::new();
        let mut lost = Vec::new();
        for owner in stored.items("/metadata/ownerReferences") {
            let uid = owner.text("/uid");
            let mut owner = owner.clone();
            let found = match kinds::resource(&owner, self.definitions) {
                Some(resource) => find(self.client, &resource, stored.namespace(), owner.text("/name")).await?,
                None => None,
            };
            match found.filter(|found| {
                !found.is_deleted() && (found.uid() == uid || found.annotation(FORMER_UID) == Some(uid))
            }) {
                Some(found) => {
                    owner["uid"] = found.uid().into();
                    // The garbage collector cannot look up an owner in a version that is no longer served.
                    owner["apiVersion"] = found["apiVersion"].clone();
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
