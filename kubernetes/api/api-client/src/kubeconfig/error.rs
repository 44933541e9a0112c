//! Why a kubeconfig is unusable. No variant holds a token, a password or a key.

use std::path::PathBuf;

use host::text::ReadError;

use crate::Error;

/// `kind` is `cluster`, `user` or `context`, and `field` is the name of a field.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubeconfigError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the file is empty")]
    Empty,
    #[error("invalid YAML: {0}")]
    Yaml(#[source] Box<serde_saphyr::Error>),
    /// An error inside a mapping such as `user "admin"`.
    #[error("{label}: {source}")]
    InSection { label: String, source: Box<KubeconfigError> },

    #[error("expected a YAML mapping with clusters, users and contexts")]
    RootNotMapping,
    #[error("{field} is {found:?}, expected {expected:?}")]
    TypeMeta { field: &'static str, found: String, expected: &'static str },
    #[error("{kind}s must be a list")]
    EntriesNotList { kind: &'static str },
    #[error("expected a name and a mapping {kind:?}")]
    MalformedEntry { kind: &'static str },
    #[error("two {kind}s are named {name:?}")]
    DuplicateEntry { kind: &'static str, name: String },
    #[error("{kind} {name:?} is missing")]
    MissingEntry { kind: &'static str, name: String },
    #[error("{field} must be {expected}")]
    FieldType { field: String, expected: &'static str },
    #[error("{field} is not set")]
    NotSet { field: &'static str },
    #[error("{field} needs a {required}")]
    Requires { field: &'static str, required: &'static str },
    #[error("context {name:?} names no cluster")]
    ContextWithoutCluster { name: String },

    #[error("{field} and {field}-data are both set; remove one")]
    FileAndData { field: &'static str },
    #[error("{field}-data holds PEM text; encode it in base64")]
    DataNotEncoded { field: &'static str },
    /// The decoder's error is dropped because it quotes a byte of the data.
    #[error("{field}-data is not valid base64")]
    InvalidBase64 { field: &'static str },
    #[error("{field} is redacted; export it with `kubectl config view --raw`")]
    Redacted { field: String },
    #[error("{field} must be a path; content belongs in {field}-data")]
    ContentAsPath { field: &'static str },
    #[error("{field} {}: {source}", path.display())]
    File { field: &'static str, path: PathBuf, source: ReadError },

    #[error(transparent)]
    Token(Error),
    #[error("a token cannot be combined with username and password")]
    TokenAndBasicAuth,
    #[error("as-uid, as-groups and as-user-extra need a user name in \"as\"")]
    ImpersonationWithoutUser,
    #[error("cannot impersonate {value:?}: it is not valid in an HTTP header")]
    ImpersonationHeader { value: String },
    #[error("{plugin} plugins are not supported; use a certificate or a token")]
    UnsupportedPlugin { plugin: &'static str },
}
