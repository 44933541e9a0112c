use schema::{Object, ObjectExt};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API server rejected the request with this `Status`.
    #[error("{message}")]
    Status { code: u16, reason: String, message: String, status: Box<Object> },
    /// No complete response arrived. A write may have happened.
    #[error("the API server did not answer: {}", with_causes(.0.as_ref()))]
    Transport(#[source] BoxError),
    /// A certificate, key, token or kubeconfig that cannot be used.
    #[error("{0}")]
    Config(String),
}

/// hyper's own message is only "client error (Connect)"; the reason is in its sources.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// A response that does not fit its type counts as no response: the write may have happened.
impl From<api_types::DecodeError> for Error {
    fn from(error: api_types::DecodeError) -> Self {
        Self::Transport(error.into())
    }
}

impl Error {
    /// Converts the `Status` of a response or a watch event. `code` is used if the object has none.
    pub fn from_status(code: u16, status: Object) -> Self {
        let code = status.int("/code").and_then(|code| u16::try_from(code).ok()).unwrap_or(code);
        let reason = status.text("/reason").to_owned();
        let message = match status.text("/message") {
            "" => format!("the API server answered {code}"),
            text => text.to_owned(),
        };
        Self::Status { code, reason, message, status: Box::new(status) }
    }

    /// The cause alone, without the claim that the API server did not answer.
    pub(crate) fn cause(&self) -> String {
        if let Self::Transport(cause) = self { cause.to_string() } else { self.to_string() }
    }

    pub fn code(&self) -> Option<u16> {
        if let Self::Status { code, .. } = self { Some(*code) } else { None }
    }

    pub fn reason(&self) -> &str {
        if let Self::Status { reason, .. } = self { reason } else { "" }
    }

    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// The object changed since it was read, or a precondition does not hold.
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409) && self.reason() != "AlreadyExists"
    }

    pub fn is_already_exists(&self) -> bool {
        self.reason() == "AlreadyExists"
    }

    /// The requested revision is compacted.
    pub fn is_gone(&self) -> bool {
        self.code() == Some(410)
    }

    pub fn is_invalid(&self) -> bool {
        self.code() == Some(422)
    }

    /// A create was refused because its namespace is being deleted.
    pub fn is_namespace_terminating(&self) -> bool {
        let Self::Status { code: 403, status, .. } = self else { return false };
        status.items("/details/causes").iter().any(|cause| cause["reason"] == "NamespaceTerminating")
    }

    /// How long the server asks to wait before the next try.
    pub fn retry_after(&self) -> Option<std::time::Duration> {
        let Self::Status { status, .. } = self else { return None };
        let seconds = status.int("/details/retryAfterSeconds")?;
        u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(std::time::Duration::from_secs)
    }
}
