//! The storage version migrator (`pkg/controller/storageversionmigrator/`). It makes the API server store all objects
//! of a resource again, in the current storage version and with the current encryption key.
//!
//! A queue key is an API group and a resource, whose migrations run one at a time. Each sync takes one step:
//! 1. It marks the CRD, if there is one, and sets the condition `Running`.
//! 2. It stores the resource's current revision in the status. Whatever is written later needs no migration.
//! 3. It lists one page and rewrites its objects. After a restart it lists from the beginning, and skips the objects
//!    that are newer than that revision.
//! 4. After the last page it updates the CRD, and sets the condition `Succeeded`.
//!
//! | file | job |
//! |---|---|
//! | `objects.rs` | finds the resource and lists its objects |
//! | `definition.rs` | the condition and the stored versions of a CRD |

mod definition;
mod objects;

use std::{sync::Arc, time::Duration};

use api_client::{BoxError, Delta, Error, Key, Resource};
use api_types::{
    ApiObject, Str,
    meta::{Condition, ConditionStatus},
    storagemigration::StorageVersionMigration,
};
use parking_lot::Mutex;
use time::OffsetDateTime;

use crate::{
    objects::status::until,
    runner::{Action, Controller, Plan, Planned, Step, View, Watch, Write},
};
use definition::Definition;
use objects::{Found, Page};

const MANAGER: &str = "storage-version-migrator-controller";
const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// How long a migration waits for its resource, whose CRD may have been applied together with it.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(60);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// A webhook's error can be longer than a condition's message may be.
const MESSAGE_CHARS_MAX: usize = 2000;

pub struct StorageVersionMigrator;

/// How far the list of a migration has come.
#[derive(Clone, Default)]
struct Position {
    migration_uid: Str,
    /// The continue token of the next page.
    next: Str,
    objects_done: usize,
    is_at_end: bool,
}

impl Controller for StorageVersionMigrator {
    fn watches(&self) -> Vec<Watch> {
        let migrations = Watch::new(|delta: &Delta<StorageVersionMigration>, _| delta.states().map(key_of).collect());
        // An API server of an earlier release does not serve them.
        vec![migrations.optional()]
    }

    fn max_backoff(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(migration) = next_migration(key, view) else {
            // The last migration may have failed, or may have been deleted while it ran.
            let definition = Definition::read(key, view)?;
            return Ok(plan_of(definition.and_then(|definition| definition.abandon(now))));
        };
        let last = view.state::<Arc<Mutex<Position>>>().map(|position| position.lock().clone());
        let position = last
            .filter(|last| last.migration_uid == migration.uid())
            .unwrap_or_else(|| Position { migration_uid: migration.metadata.uid.clone(), ..Position::default() });
        let sync = MigrationSync { migration, position, now };
        if !sync.migration.status.conditions.is_true(RUNNING) {
            let definition = Definition::read(key, view)?;
            let mark = definition.map(|definition| definition.start(sync.migration.name(), now));
            return Ok(plan_of(mark.into_iter().chain([Write::update_status(sync.running(&sync.position, ""))])));
        }
        if sync.position.is_at_end {
            let definition = Definition::read(key, view)?;
            let prune = definition.and_then(|definition| definition.complete(now));
            let succeeded = sync.end(SUCCEEDED, "Migration completed");
            return Ok(sync.staying(plan_of(prune.into_iter().chain([succeeded]))));
        }
        let resource = match objects::find_resource(key, view)? {
            Found::Resource(resource) => resource,
            Found::Unsuitable => {
                return Ok(sync.end(FAILED, "the resource lacks one of the verbs list, patch and update").into());
            }
            Found::Missing => return Ok(sync.wait_for_resource()),
            Found::Unknown(error) => return Ok(sync.retry(error.into())),
        };
        Ok(match objects::read_page(&resource, &sync.position.next, view)? {
            Ok(page) => match sync.migration.status.resource_version.parse() {
                Ok(checkpoint) => sync.rewrite(&resource, &page, checkpoint),
                Err(_) => sync.set_checkpoint(page.revision),
            },
            Err(error) if error.is_gone() && !sync.position.next.is_empty() => sync.list_again(&error),
            Err(error) => sync.retry(error.into()),
        })
    }
}

fn key_of(migration: &StorageVersionMigration) -> Key {
    let target = &migration.spec.resource;
    Key::new(target.group.as_str(), target.resource.as_str())
}

/// The migration of a resource that is running, or else the oldest that is waiting.
fn next_migration(key: &Key, view: &View) -> Option<Arc<StorageVersionMigration>> {
    let has = |migration: &StorageVersionMigration, type_| migration.status.conditions.is_true(type_);
    let all = view.list::<StorageVersionMigration>("").into_iter();
    let open = all.filter(|one| key_of(one) == *key && !has(one, SUCCEEDED) && !has(one, FAILED));
    open.min_by_key(|one| (!has(one, RUNNING), one.metadata.creation_timestamp))
}

/// A plan that sends the writes in order, until one fails.
fn plan_of(writes: impl IntoIterator<Item = Write>) -> Plan {
    Plan { steps: writes.into_iter().map(Step::One).collect(), ..Plan::none() }
}

struct MigrationSync {
    migration: Arc<StorageVersionMigration>,
    position: Position,
    now: OffsetDateTime,
}

impl MigrationSync {
    fn set_checkpoint(&self, revision: u64) -> Plan {
        let mut migration = self.running(&self.position, "");
        migration.status.resource_version = revision.to_string().into();
        Write::update_status(migration).into()
    }

    /// The position advances only if every write of the page has succeeded.
    fn rewrite(self, resource: &Resource, page: &Page, checkpoint: u64) -> Plan {
        let older = page.objects.iter().filter(|(_, revision)| revision.is_none_or(|revision| revision <= checkpoint));
        let writes = older.map(|(key, _)| Write::new(resource, key.clone(), Action::Rewrite { manager: MANAGER }));
        let mut plan = Plan::from(Step::SlowStart(writes.collect()));
        let advanced = Position {
            next: page.next.clone(),
            objects_done: self.position.objects_done + page.objects.len(),
            is_at_end: page.next.is_empty(),
            ..self.position.clone()
        };
        // Otherwise the status update queues the key again, and a failure keeps its backoff.
        let progress = self.if_changed(self.running(&advanced, ""));
        if progress.is_none() {
            plan.requeue_after(Duration::ZERO);
        }
        let position = Arc::new(Mutex::new(self.position.clone()));
        plan.set_state(position.clone());
        plan.then(move |outcome| {
            if !outcome.failed {
                *position.lock() = advanced;
                return Vec::from_iter(progress);
            }
            Vec::from_iter(outcome.error.as_ref().and_then(|error| {
                if is_final(error) {
                    Some(self.end(FAILED, &format!("migration encountered unhandled error: {error}")))
                } else {
                    self.report(&error.to_string())
                }
            }))
        });
        plan
    }

    /// Continues after the list's revision was compacted. The API server offers a token for the rest at a newer
    /// revision, which has all objects that are still to be rewritten.
    fn list_again(mut self, error: &Error) -> Plan {
        let offered =
            if let Error::Status { status, .. } = error { status["metadata"]["continue"].as_str() } else { None };
        self.position.next = offered.unwrap_or_default().into();
        if offered.is_none() {
            self.position.objects_done = 0;
        }
        self.retry(error.to_string().into())
    }

    fn wait_for_resource(&self) -> Plan {
        let created = self.migration.metadata.creation_timestamp.unwrap_or_default().datetime();
        if until(created + DISCOVERY_PERIOD, self.now).is_none() {
            return self.end(FAILED, "resource does not exist in discovery").into();
        }
        let mut plan = Plan::none();
        plan.requeue_after(DISCOVERY_INTERVAL);
        self.staying(plan)
    }

    fn retry(&self, error: BoxError) -> Plan {
        let report = self.report(&error.to_string());
        self.staying(Plan { error: Some(error), ..plan_of(report) })
    }

    /// Passes the position on to the next sync.
    fn staying(&self, mut plan: Plan) -> Plan {
        plan.set_state(Arc::new(Mutex::new(self.position.clone())));
        plan
    }

    /// Shows the first error at a position. Each status update queues the key at once, which would defeat the backoff.
    fn report(&self, error: &str) -> Option<Write> {
        const RETRYING: &str = ", retrying after an error: ";
        let running = self.migration.status.conditions.find(RUNNING)?;
        if running.message.starts_with(&progress_message(&self.position, RETRYING)) {
            return None;
        }
        Some(Write::update_status(self.running(&self.position, &format!("{RETRYING}{error}"))))
    }

    fn if_changed(&self, migration: StorageVersionMigration) -> Option<Write> {
        (migration.status != self.migration.status).then(|| Write::update_status(migration))
    }

    fn running(&self, position: &Position, remark: &str) -> StorageVersionMigration {
        let mut migration = (*self.migration).clone();
        self.set_condition(&mut migration, RUNNING, true, "MigrationRunning", &progress_message(position, remark));
        migration
    }

    /// `result` is [`SUCCEEDED`] or [`FAILED`].
    fn end(&self, result: &str, message: &str) -> Write {
        let mut migration = (*self.migration).clone();
        self.set_condition(&mut migration, RUNNING, false, "MigrationCompleted", "Migration completed");
        self.set_condition(&mut migration, result, true, &format!("StorageVersionMigration{result}"), message);
        Write::update_status(migration)
    }

    fn set_condition(
        &self,
        migration: &mut StorageVersionMigration,
        type_: &str,
        holds: bool,
        reason: &str,
        message: &str,
    ) {
        let status = ConditionStatus::from(holds);
        let conditions = &mut migration.status.conditions;
        let base = match conditions.find(type_) {
            Some(current) if current.status == status => current.clone(),
            _ => Condition { last_transition_time: Some(self.now.into()), ..Condition::default() },
        };
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect::<String>().into();
        conditions.set(Condition { type_: type_.into(), status, reason: reason.into(), message, ..base });
    }
}

fn progress_message(position: &Position, remark: &str) -> String {
    format!("The migration is running: {} objects are done{remark}", position.objects_done)
}

/// Whether the API server has rejected an object for good. After a 404, the next sync looks for another version.
fn is_final(error: &Error) -> bool {
    error.code().is_some_and(|code| (400..500).contains(&code) && ![401, 404, 408, 409, 429].contains(&code))
}
