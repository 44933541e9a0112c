//! The drivers that are registered on this node.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use api_client::Kind;
use futures::future::BoxFuture;
use tracing::warn;

use super::{Csi, Error, driver::Driver, layout::is_driver_name};
use crate::plugins::{Handler, Plugin};

/// How long an operation waits for its driver, which registers a moment after the kubelet starts.
const REGISTRATION_WAIT: Duration = Duration::from_secs(3);

impl Handler for Csi {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.add(plugin).await.inspect_err(|error| {
                let message = format!("cannot register CSI driver {:.63}: {error}", plugin.name);
                self.events.record_for(self.node_reference.clone(), Kind::Warning, "FailedRegisterDriver", message);
            })
        })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _updating = self.node_info.lock().await;
            self.sockets.send_modify(|sockets| {
                let Some(own) = sockets.get_mut(&plugin.name) else { return };
                if let Some(index) = own.iter().position(|socket| *socket == plugin.endpoint) {
                    own.remove(index);
                }
                sockets.retain(|_, own| !own.is_empty());
            });
            let is_last = !self.sockets.borrow().contains_key(&plugin.name);
            if is_last && let Err(error) = self.write_node_info(&plugin.name, None).await {
                warn!(%error, driver = plugin.name, "cannot remove a CSI driver from the CSINode");
            }
        })
    }
}

impl Csi {
    async fn add(&self, plugin: &Plugin) -> Result<(), String> {
        if !is_driver_name(&plugin.name) {
            return Err("the name is not valid".into());
        }
        if !plugin.versions.iter().any(|version| version.trim_start_matches('v').split('.').next() == Some("1")) {
            return Err("it does not support version 1 of CSI".into());
        }
        let info = Driver::new(&plugin.name, &plugin.endpoint).info().await.map_err(|error| error.to_string())?;
        let _updating = self.node_info.lock().await;
        self.write_node_info(&plugin.name, Some(&info)).await.map_err(|error| error.to_string())?;
        self.sockets.send_modify(|all| all.entry(plugin.name.clone()).or_default().push(plugin.endpoint.clone()));
        Ok(())
    }

    /// Connects to a registered driver.
    pub(super) async fn driver(&self, name: &str) -> Result<Driver, Error> {
        let _ = tokio::time::timeout(REGISTRATION_WAIT, self.registered(name)).await;
        let socket = self.socket(name).ok_or_else(|| Error::NotRegistered(name.into()))?;
        Driver::new(name, &socket).with_capabilities().await
    }

    pub(super) fn socket(&self, name: &str) -> Option<PathBuf> {
        self.sockets.borrow().get(name)?.last().cloned()
    }

    async fn registered(&self, name: &str) {
        let _ = self.sockets.subscribe().wait_for(|sockets: &HashMap<_, _>| sockets.contains_key(name)).await;
    }

    /// Waits before a retry: for `delay`, or until the driver has registered anew.
    pub(crate) async fn back_off(&self, driver: &str, delay: Duration) {
        let again = async {
            let _ = self.sockets.subscribe().wait_for(|sockets| !sockets.contains_key(driver)).await;
            self.registered(driver).await;
        };
        let _ = tokio::time::timeout(delay, again).await;
    }
}
