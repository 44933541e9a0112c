//! Creates the service account `default` in each namespace (`serviceaccount/serviceaccounts_controller.go`). Pods that
//! name no service account use it.

use api_client::Key;
use api_types::{
    core::{Namespace, NamespacePhase, ServiceAccount},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const NAME: &str = "default";

pub struct ServiceAccounts;

impl Controller for ServiceAccounts {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<Namespace>(), Watch::namespaces_of::<ServiceAccount>(NAME)]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let namespace = view.by_key::<Namespace>(key);
        let is_active = namespace.is_some_and(|namespace| namespace.status.phase == NamespacePhase::Active);
        if !is_active || view.get::<ServiceAccount>(&key.name, NAME).is_some() {
            return Ok(Plan::none());
        }
        let account = ServiceAccount { metadata: ObjectMeta::named(&key.name, NAME), ..ServiceAccount::default() };
        Ok(Write::create(account).into())
    }
}
