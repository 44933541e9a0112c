//! The running components of the control plane, and their crashes.

use apiserver::{Handle, Service};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tokio_util::sync::CancellationToken;

use crate::actors::HOST_PREFIX;

pub struct ControlPlane {
    pub api_server: Mutex<Option<(Handle, CancellationToken)>>,
    /// The number of the host that runs the controllers, and the token that ends its process.
    pub controllers: Mutex<(u32, CancellationToken)>,
    /// Held by whoever stops and starts components, so that nothing runs twice by accident.
    pub restarts: tokio::sync::Mutex<()>,
    /// The controllers that are started.
    pub enabled: Mutex<Vec<String>>,
    /// The certificate and key that sign certificate requests. The key also signs tokens.
    pub signer: (String, String),
}

impl Default for ControlPlane {
    fn default() -> Self {
        let key = KeyPair::generate().expect("a key can be generated");
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = authority.self_signed(&key).expect("the parameters are valid");
        Self {
            api_server: Mutex::default(),
            controllers: Mutex::new((1, CancellationToken::new())),
            restarts: tokio::sync::Mutex::default(),
            enabled: Mutex::new(controllers::known_controllers().map(|(name, _)| name.to_owned()).collect()),
            signer: (certificate.pem(), key.serialize_pem()),
        }
    }
}

impl ControlPlane {
    /// The running API server, and the token that its crash cancels.
    pub fn api_server(&self) -> Option<(Service, CancellationToken)> {
        self.api_server.lock().as_ref().map(|(handle, crashed)| (handle.service(), crashed.clone()))
    }

    pub fn crash_api_server(&self) {
        if let Some((handle, crashed)) = self.api_server.lock().take() {
            crashed.cancel();
            // The server can reach nobody any more. This only ends its tasks.
            tokio::spawn(handle.stop());
        }
    }

    pub fn crash_controllers(&self) {
        self.controllers.lock().1.cancel();
    }

    /// The name of the host that runs the controllers.
    pub fn host(&self) -> String {
        format!("{HOST_PREFIX}{}", self.controllers.lock().0)
    }

    /// Makes the next start of the controllers happen on a new host. Returns the token that ends the old process.
    pub fn move_controllers(&self) -> CancellationToken {
        let mut controllers = self.controllers.lock();
        controllers.0 += 1;
        controllers.1.clone()
    }
}
