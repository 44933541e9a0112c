//! Where a request comes from.

use std::sync::Arc;

use http::Extensions;

use crate::{guard::answers::Answers, tls::ClientCertificate};

/// The connection that a request came on: an extension of it. Calls of this process itself have none.
pub struct Origin {
    /// It is encrypted.
    pub is_secured: bool,
    pub certificate: Option<ClientCertificate>,
    pub answers: Arc<Answers>,
}

impl Origin {
    pub fn of(extensions: &Extensions) -> Option<&Origin> {
        extensions.get::<Arc<Origin>>().map(Arc::as_ref)
    }

    /// The name on the client's certificate.
    pub fn common_name(&self) -> Option<&str> {
        self.certificate.as_ref().map(|certificate| certificate.common_name.as_str())
    }

    #[cfg(test)]
    pub fn with_name(common_name: &str) -> Origin {
        let certificate = Some(ClientCertificate { common_name: common_name.into() });
        Origin { is_secured: true, certificate, answers: Answers::new() }
    }
}

/// The answers of the connection that a request came on. A call of this process itself came on none.
pub fn answers<T>(request: &tonic::Request<T>) -> Option<Arc<Answers>> {
    Origin::of(request.extensions()).map(|origin| origin.answers.clone())
}
