//! Authorization: authorizers run in order, and the first one that allows or denies a request decides.

mod abac;
mod action;
mod configuration;
mod error;
mod impersonation;
pub(crate) mod node;
pub mod rbac;
mod review;
mod webhook;

use std::{path::Path, sync::Arc};

use parking_lot::{Mutex, RwLock};

use self::{abac::Policies, node::Nodes, rbac::Rbac, webhook::Webhook};
pub use self::{
    action::{Action, Decision},
    configuration::peer_from_kubeconfig,
    error::ConfigError,
};
use crate::{
    api::User,
    config::AuthorizationMode,
    config_file::{ReloadableFile, read},
    loopback::View,
    metrics::authorization::Decisions,
};
pub use impersonation::Impersonated;

/// The name in metrics of a webhook that is configured by flags.
const DEFAULT_WEBHOOK_NAME: &str = "default";

/// The chain of authorizers.
pub struct Authorizer {
    view: Arc<dyn View>,
    nodes: Nodes,
    rbac: Rbac,
    modes: RwLock<Arc<Vec<(Mode, Decisions)>>>,
    configuration: Mutex<Option<ReloadableFile>>,
}

enum Mode {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
    Abac(Policies),
    Webhook(Box<Webhook>),
}

impl Mode {
    fn new(name: &str, mode: &AuthorizationMode, view: &Arc<dyn View>) -> Result<Self, ConfigError> {
        Ok(match mode {
            AuthorizationMode::AlwaysAllow => Self::AlwaysAllow,
            AuthorizationMode::AlwaysDeny => Self::AlwaysDeny,
            AuthorizationMode::Node => Self::Node,
            AuthorizationMode::Rbac => Self::Rbac,
            AuthorizationMode::Abac(text) => Self::Abac(Policies::parse(text)?),
            AuthorizationMode::Webhook(config) => Self::Webhook(Box::new(Webhook::new(name, config, view)?)),
        })
    }

    /// Adds the mode's metrics. Only webhooks have a name of their own.
    fn counted(self) -> (Mode, Decisions) {
        let decisions = match &self {
            Self::AlwaysAllow => Decisions::of("AlwaysAllow", "alwaysallow"),
            Self::AlwaysDeny => Decisions::of("AlwaysDeny", "alwaysdeny"),
            Self::Node => Decisions::of("Node", "node"),
            Self::Rbac => Decisions::of("RBAC", "rbac"),
            Self::Abac(_) => Decisions::of("ABAC", "abac"),
            Self::Webhook(webhook) => Decisions::of("Webhook", &webhook.name),
        };
        (self, decisions)
    }
}

impl Authorizer {
    /// Uses the Node and RBAC modes. Must be called in a Tokio runtime, because it starts informer caches.
    pub fn new(view: Arc<dyn View>) -> Self {
        Self {
            rbac: Rbac::new(&*view),
            nodes: Nodes::new(view.clone()),
            modes: RwLock::new(Arc::new(vec![Mode::Node.counted(), Mode::Rbac.counted()])),
            configuration: Mutex::default(),
            view,
        }
    }

    /// Whether the informer caches of roles and bindings are filled. Until then, the requests that need them wait.
    pub(crate) fn has_synced(&self) -> bool {
        self.rbac.has_synced()
    }

    /// Uses these modes, in order.
    pub fn with(self, modes: &[AuthorizationMode]) -> Result<Self, ConfigError> {
        self.replace(&Vec::from_iter(modes.iter().map(|mode| (DEFAULT_WEBHOOK_NAME.to_owned(), mode.clone()))))?;
        Ok(self)
    }

    /// Uses the modes in an `AuthorizationConfiguration` file.
    pub fn with_file(self, path: &Path) -> Result<Self, ConfigError> {
        let text = read(path)?;
        self.replace(&configuration::read(&text)?)?;
        *self.configuration.lock() = Some(ReloadableFile::new(path, text));
        Ok(self)
    }

    fn replace(&self, modes: &[(String, AuthorizationMode)]) -> Result<(), ConfigError> {
        let modes = modes.iter().map(|(name, mode)| Mode::new(name, mode, &self.view).map(Mode::counted));
        let modes = modes.collect::<Result<Vec<_>, _>>()?;
        *self.modes.write() = Arc::new(modes);
        Ok(())
    }

    /// Reloads the configuration file, if there is one, whenever it changes.
    pub async fn follow(&self) {
        let Some(mut file) = self.configuration.lock().take() else { return };
        loop {
            let text = file.changed().await;
            match configuration::read(&text).and_then(|modes| self.replace(&modes)) {
                Ok(()) => file.take(text),
                Err(why) => file.refuse(&why),
            }
        }
    }

    pub async fn authorize(&self, user: &User, action: &Action<'_>) -> Decision {
        if user.groups.iter().any(|group| group == "system:masters") {
            return Decision::allow("");
        }
        let action = &action.with_selected_name();
        let modes = self.modes.read().clone();
        let mut reasons: Vec<String> = Vec::new();
        for (mode, decisions) in modes.iter() {
            let decision = match mode {
                Mode::AlwaysAllow => Decision::allow(""),
                Mode::AlwaysDeny => Decision::no_opinion("Everything is forbidden."),
                Mode::Node => self.nodes.authorize(user, action).await,
                Mode::Rbac => self.rbac.authorize(user, action).await,
                Mode::Abac(policies) => policies.authorize(user, action),
                Mode::Webhook(webhook) => webhook.authorize(user, action).await,
            };
            if decision.allowed || decision.denied {
                let count = if decision.allowed { &decisions.allowed } else { &decisions.denied };
                count.inc();
                return decision;
            }
            reasons.push(decision.reason);
        }
        reasons.retain(|reason| !reason.is_empty());
        Decision::no_opinion(reasons.join("\n"))
    }

    pub fn rbac(&self) -> &Rbac {
        &self.rbac
    }
}
