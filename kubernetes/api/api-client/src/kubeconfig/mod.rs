//! Kubeconfig files. Each gives the result that client-go gives, or an error that names the file and the cause.

mod document;
mod error;
mod merged;

use std::path::Path;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_client::basic_auth;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tracing::warn;

use crate::{Client, ClientConfig, Error, Token, Trust};
use document::Section;
use error::KubeconfigError;
pub use merged::{Context, ExecPlugin};

/// What is escaped in the key of an `Impersonate-Extra-` header.
const EXTRA_KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

fn in_file(path: &Path, reason: impl std::error::Error) -> Error {
    Error::Config(format!("kubeconfig {}: {reason}", path.display()))
}

fn with_file<T>(path: &Path, read: impl FnOnce(&Section<'_>) -> Result<T, KubeconfigError>) -> Result<T, Error> {
    let run = || {
        let document = document::parse(&host::text::read(path)?)?;
        let path = std::path::absolute(path).map_err(host::text::ReadError::Io)?;
        read(&Section::root(&document, path.parent().unwrap_or(&path))?)
    };
    run().map_err(|reason| in_file(path, reason))
}

impl Client {
    /// Connects with the file's current context.
    pub fn from_kubeconfig(path: &Path) -> Result<Self, Error> {
        ClientConfig::from_kubeconfig(path)?.connect().map_err(|error| in_file(path, error))
    }
}

impl ClientConfig {
    /// Reads the settings of the file's current context.
    pub fn from_kubeconfig(path: &Path) -> Result<Self, Error> {
        let config = with_file(path, |root| current(root).and_then(|(cluster, user)| client_config(&cluster, user)))?;
        Ok(config.without_credentials_if_plain(path))
    }

    /// `path` is the kubeconfig that the settings are from.
    fn without_credentials_if_plain(self, path: &Path) -> Self {
        let is_plain = self.server.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http://"));
        if !is_plain {
            return self;
        }
        // client-go sends no credentials without TLS.
        let mut headers = self.headers;
        if headers.remove(header::AUTHORIZATION).is_some() || self.token.is_some() {
            warn!(kubeconfig = %path.display(), "credentials are not sent to an http:// server");
        }
        Self { server: self.server, proxy_url: self.proxy_url, headers, ..Self::default() }
    }
}

/// The cluster and the user of the current context. Names that are not set select entries without a name.
fn current<'a>(root: &Section<'a>) -> Result<(Section<'a>, Option<Section<'a>>), KubeconfigError> {
    let name = root.string("current-context")?;
    let (cluster, user) = match (root.entry("context", name.unwrap_or(""))?, name) {
        (Some(context), _) => (context.string("cluster")?, context.string("user")?),
        (None, Some(name)) => return Err(KubeconfigError::MissingEntry { kind: "context", name: name.to_owned() }),
        (None, None) => (None, None),
    };
    let cluster = root.entry("cluster", cluster.unwrap_or(""))?.ok_or_else(|| match (cluster, name) {
        (Some(cluster), _) => KubeconfigError::MissingEntry { kind: "cluster", name: cluster.to_owned() },
        (None, Some(name)) => KubeconfigError::ContextWithoutCluster { name: name.to_owned() },
        (None, None) => KubeconfigError::NotSet { field: "current-context" },
    })?;
    match (root.entry("user", user.unwrap_or(""))?, user) {
        (None, Some(user)) => Err(KubeconfigError::MissingEntry { kind: "user", name: user.to_owned() }),
        (user, _) => Ok((cluster, user)),
    }
}

fn client_config(cluster: &Section<'_>, user: Option<Section<'_>>) -> Result<ClientConfig, KubeconfigError> {
    let server = cluster.string("server")?.ok_or_else(|| cluster.error(KubeconfigError::NotSet { field: "server" }))?;
    let mut config = ClientConfig {
        server: server.to_owned(),
        trust: Trust { authorities: cluster.pem("certificate-authority")?, identity: None },
        insecure_skip_tls_verify: cluster.flag("insecure-skip-tls-verify")?,
        tls_server_name: cluster.string("tls-server-name")?.map(str::to_owned),
        proxy_url: cluster.string("proxy-url")?.map(str::to_owned),
        ..ClientConfig::default()
    };
    if let Some(user) = user {
        User { identity: config.trust.identity, token: config.token, headers: config.headers } = User::read(&user)?;
    }
    Ok(config)
}

/// Basic authentication and impersonation.
fn headers(user: &Section<'_>) -> Result<HeaderMap, KubeconfigError> {
    let mut wanted = Vec::new();
    wanted.extend(user.string("as-uid")?.map(|uid| ("impersonate-uid".to_owned(), uid)));
    let groups = user.strings("as-groups", &user.fields["as-groups"])?;
    wanted.extend(groups.into_iter().map(|group| ("impersonate-group".to_owned(), group)));
    match &user.fields["as-user-extra"] {
        Value::Null => {}
        Value::Object(extra) => {
            for (key, values) in extra {
                let name = format!("impersonate-extra-{}", utf8_percent_encode(key, EXTRA_KEY));
                let values = user.strings(&format!("as-user-extra {key:?}"), values)?;
                wanted.extend(values.into_iter().map(|value| (name.clone(), value)));
            }
        }
        _ => return Err(user.type_error("as-user-extra", "a mapping")),
    }
    match user.string("as")? {
        Some(name) => wanted.push(("impersonate-user".to_owned(), name)),
        None if wanted.is_empty() => {}
        None => return Err(user.error(KubeconfigError::ImpersonationWithoutUser)),
    }

    let mut headers = HeaderMap::new();
    for (name, value) in wanted {
        let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) else {
            return Err(user.error(KubeconfigError::ImpersonationHeader { value: value.to_owned() }));
        };
        headers.append(name, value);
    }
    match (user.string("username")?, user.string("password")?) {
        (Some(name), password) => drop(headers.insert(header::AUTHORIZATION, basic_auth(name, password.unwrap_or("")))),
        (None, Some(_)) => {
            return Err(user.error(KubeconfigError::Requires { field: "password", required: "username" }));
        }
        (None, None) => {}
    }
    Ok(headers)
}

/// The server and the credentials of a kubeconfig's current context. [`ClientConfig`] has all of it.
pub struct Kubeconfig {
    pub server: String,
    pub trust: Trust,
    pub token: Option<Token>,
}

impl Kubeconfig {
    pub fn read(path: &Path) -> Result<Self, Error> {
        let ClientConfig { server, trust, token, .. } = ClientConfig::from_kubeconfig(path)?;
        Ok(Self { server, trust, token })
    }

    /// The current context's cluster, with its path made absolute so that it can be written into another file.
    pub fn current_cluster(path: &Path) -> Result<Value, Error> {
        with_file(path, |root| {
            let (cluster, _) = current(root)?;
            let mut fields = cluster.fields.clone();
            if let Some(file) = cluster.string("certificate-authority")? {
                fields["certificate-authority"] = cluster.directory.join(file).to_string_lossy().into();
            }
            Ok(fields)
        })
    }
}

/// A client's credentials.
pub struct User {
    /// Certificates and key, in PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    pub token: Option<Token>,
    /// Basic authentication and impersonation.
    pub headers: HeaderMap,
}

impl User {
    /// All users of a file with their names. The current context's user is repeated at the end as `*`.
    pub fn all(path: &Path) -> Result<Vec<(String, User)>, Error> {
        with_file(path, |root| {
            let mut users = root.entries("user")?;
            if let Some(context) = root.entry("context", root.string("current-context")?.unwrap_or(""))? {
                users.extend(root.entry("user", context.string("user")?.unwrap_or(""))?.map(|user| ("*", user)));
            }
            users.into_iter().map(|(name, user)| Ok((name.to_owned(), User::read(&user)?))).collect()
        })
    }

    fn read(user: &Section<'_>) -> Result<User, KubeconfigError> {
        if let Some(plugin) = ["exec", "auth-provider"].into_iter().find(|plugin| !user.fields[*plugin].is_null()) {
            return Err(user.error(KubeconfigError::UnsupportedPlugin { plugin }));
        }
        let identity = match (user.pem("client-certificate")?, user.pem("client-key")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            (Some(_), None) => {
                return Err(
                    user.error(KubeconfigError::Requires { field: "client-certificate", required: "client-key" })
                );
            }
            (None, Some(_)) => {
                return Err(
                    user.error(KubeconfigError::Requires { field: "client-key", required: "client-certificate" })
                );
            }
        };
        let inline = match user.string("token")? {
            Some("REDACTED") => return Err(user.error(KubeconfigError::Redacted { field: "token".to_owned() })),
            token => token.map(|token| token.trim().to_owned()),
        };
        let token = match user.string("tokenFile")? {
            Some(file) => Some(Token::file_or(user.directory.join(file), inline)),
            None => inline.map(Token::Fixed),
        };
        if let Some(token) = &token {
            token.header().map_err(|error| user.error(KubeconfigError::Token(error)))?;
        }
        let headers = headers(user)?;
        if token.is_some() && headers.contains_key(header::AUTHORIZATION) {
            return Err(user.error(KubeconfigError::TokenAndBasicAuth));
        }
        Ok(User { identity, token, headers })
    }
}
