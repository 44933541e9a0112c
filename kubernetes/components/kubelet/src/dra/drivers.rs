//! The registered drivers. The ResourceSlices of a driver that stays away are deleted, so that the scheduler sends no more
//! pods for its devices. The driver publishes them again when it returns.

use std::{
    collections::{BTreeSet, HashMap},
    error::Error as _,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, DeleteOptions, Resource, Selection};
use api_types::{core::ResourceHealth, resource::ResourceSlice};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use super::{health, instance::Instance};
use crate::plugins::{Handler, Plugin};

/// A driver that returns within this time, as in an update, keeps its slices (upstream's `defaultWipingDelay`).
const REMOVAL_DELAY: Duration = Duration::from_secs(30);
/// The pause between two health streams. The attempts also show whether the driver still listens.
const PROBE_PERIOD: Duration = Duration::from_secs(5);
/// A connection that has not failed after this time is established.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// Clones share the drivers.
#[derive(Clone)]
pub struct Drivers(Arc<Shared>);

struct Shared {
    client: Client,
    node_name: String,
    stop: CancellationToken,
    /// Called with a driver's name when the health of its devices has changed.
    on_health_change: Box<dyn Fn(&str) + Send + Sync>,
    drivers: Mutex<HashMap<String, Driver>>,
}

#[derive(Default)]
struct Driver {
    /// In the order of their registration.
    instances: Vec<Registered>,
    /// Set while no instance is reachable. Dropping it cancels the removal of the slices.
    removal: Option<DropGuard>,
}

struct Registered {
    instance: Arc<Instance>,
    is_reachable: bool,
    _monitor: DropGuard,
}

impl Drivers {
    pub fn new(
        client: Client,
        node_name: &str,
        stop: CancellationToken,
        on_health_change: Box<dyn Fn(&str) + Send + Sync>,
    ) -> Self {
        Self(Arc::new(Shared {
            client,
            node_name: node_name.into(),
            stop,
            on_health_change,
            drivers: Mutex::default(),
        }))
    }

    /// The newest instance that is reachable, or else the newest.
    pub fn instance(&self, driver: &str) -> Option<Arc<Instance>> {
        let drivers = self.0.drivers.lock();
        Some(drivers.get(driver)?.instances.iter().max_by_key(|own| own.is_reachable)?.instance.clone())
    }

    pub fn health(&self, driver: &str, pool: &str, device: &str) -> ResourceHealth {
        let drivers = self.0.drivers.lock();
        let mut instances = drivers.get(driver).into_iter().flat_map(|driver| driver.instances.iter().rev());
        instances.find_map(|own| own.instance.health.get(pool, device)).unwrap_or_else(health::unknown)
    }

    /// For the drivers that were removed while the kubelet was down.
    pub async fn remove_slices_of_absent_drivers(&self) {
        let slices = loop {
            tokio::time::sleep(REMOVAL_DELAY).await;
            match self.0.client.api::<ResourceSlice>().list(&self.selection(None)).await {
                Ok(slices) => break slices,
                Err(error) if error.is_not_found() => return,
                Err(error) => debug!(%error, "cannot list the node's ResourceSlices"),
            }
        };
        for name in slices.iter().map(|slice| slice.spec.driver.as_str()).collect::<BTreeSet<_>>() {
            self.change(name, Duration::ZERO, |_| {});
        }
    }

    /// Changes a driver. If none of its instances is reachable then, its slices are removed after `delay`.
    fn change(&self, name: &str, delay: Duration, change: impl FnOnce(&mut Driver)) {
        let mut drivers = self.0.drivers.lock();
        let driver = drivers.entry(name.into()).or_default();
        change(driver);
        if driver.instances.iter().any(|own| own.is_reachable) {
            driver.removal = None;
        } else if driver.removal.is_none() {
            driver.removal = Some(self.spawn(self.clone().remove_slices(name.into(), delay)));
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> DropGuard {
        let stop = self.0.stop.child_token();
        host::task::spawn(stop.clone().run_until_cancelled_owned(task));
        stop.drop_guard()
    }

    async fn remove_slices(self, name: String, delay: Duration) {
        tokio::time::sleep(delay).await;
        let slices = Resource::of::<ResourceSlice>();
        let selection = self.selection(Some(&name));
        while let Err(error) = self.0.client.delete_collection(&slices, &selection, &DeleteOptions::default()).await {
            warn!(%error, driver = name, "cannot delete the ResourceSlices of an absent DRA driver");
            tokio::time::sleep(REMOVAL_DELAY).await;
        }
        info!(driver = name, "deleted the ResourceSlices of an absent DRA driver");
        self.0.drivers.lock().retain(|own, driver| *own != name || !driver.instances.is_empty());
    }

    fn selection(&self, driver: Option<&str>) -> Selection {
        let driver = driver.map(|name| format!(",spec.driver={name}")).unwrap_or_default();
        Selection::all().fields(format!("spec.nodeName={}{driver}", self.0.node_name))
    }

    /// Follows the instance's health, and notes whether it is reachable. A driver that crashes leaves its socket behind.
    async fn monitor(self, instance: Arc<Instance>) {
        let set_reachable = |is_reachable: bool| {
            self.change(&instance.driver, REMOVAL_DELAY, |driver| {
                let own = driver.instances.iter_mut().filter(|own| Arc::ptr_eq(&own.instance, &instance));
                own.for_each(|own| own.is_reachable = is_reachable);
            });
        };
        loop {
            let on_change = || (self.0.on_health_change)(&instance.driver);
            let mut watch = std::pin::pin!(instance.health.watch(instance.open_health_stream(), on_change));
            let result = match tokio::time::timeout(CONNECT_TIME, &mut watch).await {
                Ok(result) => result,
                Err(_) => {
                    set_reachable(true);
                    watch.await
                }
            };
            // A status that the driver sent, such as Unimplemented, has no source.
            set_reachable(result.err().is_none_or(|status| status.source().is_none()));
            tokio::time::sleep(PROBE_PERIOD).await;
        }
    }
}

impl Handler for Drivers {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            // The name becomes part of a field selector.
            let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
            if plugin.name.is_empty() || !plugin.name.chars().all(is_valid) {
                return Err(format!("the driver name {:?} is not a DNS subdomain", plugin.name));
            }
            let instance = Arc::new(Instance::new(plugin)?);
            self.change(&plugin.name, REMOVAL_DELAY, |driver| {
                let monitor = self.spawn(self.clone().monitor(instance.clone()));
                driver.instances.push(Registered { instance, is_reachable: true, _monitor: monitor });
            });
            Ok(())
        })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.change(&plugin.name, REMOVAL_DELAY, |driver| {
                if let Some(at) = driver.instances.iter().position(|own| own.instance.endpoint == plugin.endpoint) {
                    driver.instances.remove(at);
                }
            });
            (self.0.on_health_change)(&plugin.name);
        })
    }
}
