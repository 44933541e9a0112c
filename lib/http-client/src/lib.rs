//! An HTTP client that behaves like Go's `net/http`, for the servers that Kubernetes and k3s call with that: webhooks,
//! OIDC issuers, scheduler extenders, manifest URLs, buckets and ACME CAs. Such servers, and the proxies and firewalls
//! in front of them, are tested against Go's client. `docs/rudder/configuration.md` lists the remaining differences.
//!
//! | module | job |
//! |---|---|
//! | `client` | the connection pool, default headers, and resending |
//! | `settings` | what a caller chooses |
//! | `redirect` | which redirects are followed, and with which method, body and headers |
//! | `body` | reads a response up to a limit, and decodes gzip |
//! | `connector` | opens the pool's connections: directly, through a proxy or with the caller's dialer; then TLS |
//! | `proxies` | the rules of `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` |
//! | `proxy` | one proxy: its URL, `CONNECT` and SOCKS 5 |
//! | `stream` | TCP connections |
//! | `urls` | hosts, ports and credentials in URLs |
//!
//! Only connecting has a timeout. The caller sets one for the whole request.

mod body;
mod client;
mod connector;
mod error;
mod proxies;
mod proxy;
mod redirect;
mod settings;
mod stream;
mod urls;

pub use self::{
    body::read_body,
    client::Client,
    error::Error,
    proxies::Proxies,
    proxy::{InvalidProxy, Proxy, connect_tunnel},
    redirect::Redirects,
    settings::{Dialer, Settings},
    stream::{Connection, Stream, connect_tcp},
    urls::{basic_auth, host_and_port, join_host_port, parse_url, without_password},
};

/// Web application firewalls refuse requests without a `User-Agent`.
const USER_AGENT: &str = concat!("rudder/", env!("CARGO_PKG_VERSION"));
