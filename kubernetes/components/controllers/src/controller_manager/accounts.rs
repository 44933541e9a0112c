//! Clients that act as the controllers' service accounts, with tokens from the TokenRequest API.

use std::{sync::Arc, time::Duration};

use api_client::{Body, BoxError, Client, Error, Service, Token};
use api_types::{authentication::TokenRequest, core::ServiceAccount, meta::ObjectMeta};
use http::{Request, Response, StatusCode};
use tokio::{sync::Mutex, time::Instant};
use tracing::warn;

const NAMESPACE: &str = "kube-system";
const LIFETIME_SECONDS: i64 = 3600;
/// The delay after a failed renewal, while the old token is still valid.
const RENEWAL_BACKOFF: Duration = Duration::from_secs(10);

/// A client of the service account `name` in `kube-system`.
///
/// `manager` creates the account if it is missing and requests its tokens. `anonymous` carries the requests: it must
/// have no client certificate, which the API server would prefer to the token.
pub fn account_client(manager: Client, anonymous: Client, name: &str) -> Client {
    let account = Arc::new(Account { manager, anonymous, name: name.to_owned(), issued: Mutex::default() });
    Client::over(Service::new(tower::service_fn(move |request| {
        let account = account.clone();
        async move { account.send(request).await }
    })))
}

/// Unwraps a transport error of an inner client, because the outer client wraps it again.
fn unwrap_transport(error: Error) -> BoxError {
    match error {
        Error::Transport(cause) => cause,
        other => other.into(),
    }
}

#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("the TokenRequest response has no token")]
    Empty,
}

#[derive(Debug, thiserror::Error)]
#[error("no token for service account {NAMESPACE}/{account}: {cause}")]
struct NoToken {
    account: String,
    cause: TokenError,
}

struct Account {
    manager: Client,
    anonymous: Client,
    name: String,
    issued: Mutex<Option<Issued>>,
}

struct Issued {
    token: String,
    renew_at: Instant,
    expires_at: Instant,
}

impl Account {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let token = self.token().await.map_err(|cause| NoToken { account: self.name.clone(), cause })?;
        let client = self.anonymous.clone().with_token(Token::Fixed(token.clone()));
        let response = client.send(request).await.map_err(unwrap_transport)?;
        if response.status() == StatusCode::UNAUTHORIZED {
            // The account was deleted or the signing key replaced. The caller's retry gets a new token.
            self.issued.lock().await.take_if(|issued| issued.token == token);
        }
        Ok(response)
    }

    async fn token(&self) -> Result<String, TokenError> {
        let mut issued = self.issued.lock().await;
        if let Some(issued) = issued.as_ref().filter(|issued| Instant::now() < issued.renew_at) {
            return Ok(issued.token.clone());
        }
        let error = match self.request_token().await {
            Ok(new) => return Ok(issued.insert(new).token.clone()),
            Err(error) => error,
        };
        let Some(old) = issued.as_mut().filter(|old| Instant::now() < old.expires_at) else { return Err(error) };
        warn!(account = self.name, %error, "cannot renew the service account token, using the old one");
        old.renew_at = old.expires_at.min(Instant::now() + RENEWAL_BACKOFF);
        Ok(old.token.clone())
    }

    async fn request_token(&self) -> Result<Issued, TokenError> {
        let mut request = TokenRequest::default();
        request.spec.expiration_seconds = Some(LIFETIME_SECONDS);
        let send = || self.manager.api::<ServiceAccount>().create_subresource(NAMESPACE, &self.name, "token", &request);
        let sent_at = Instant::now();
        let response: TokenRequest = match send().await {
            Err(error) if error.is_not_found() => {
                self.create_account().await?;
                send().await?
            }
            response => response?,
        };
        let token = response.status.token.non_empty().ok_or(TokenError::Empty)?.to_owned();
        // The server may grant a shorter lifetime. Its expiration timestamp is not used, because of clock skew.
        let granted = response.spec.expiration_seconds.filter(|seconds| (0..LIFETIME_SECONDS).contains(seconds));
        let lifetime = Duration::from_secs(granted.unwrap_or(LIFETIME_SECONDS).unsigned_abs());
        Ok(Issued { token, renew_at: sent_at + lifetime * 4 / 5, expires_at: sent_at + lifetime })
    }

    async fn create_account(&self) -> Result<(), Error> {
        let account =
            ServiceAccount { metadata: ObjectMeta::named(NAMESPACE, &self.name), ..ServiceAccount::default() };
        match self.manager.api::<ServiceAccount>().create(&account).await {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api_client::{body, resource::PODS};
    use serde_json::json;

    use super::*;

    #[derive(Default)]
    struct Server {
        has_account: bool,
        is_issuer_down: bool,
        issued: u32,
    }

    #[tokio::test(start_paused = true)]
    async fn tokens_are_requested_renewed_and_replaced() {
        let server = Arc::new(parking_lot::Mutex::new(Server::default()));
        let shared = server.clone();
        let api = Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
            let mut server = shared.lock();
            let (code, document) = match request.uri().path().strip_prefix("/api/v1/namespaces/kube-system/") {
                Some("serviceaccounts") => {
                    server.has_account = true;
                    (201, json!({}))
                }
                Some(_) if server.is_issuer_down => (503, json!({})),
                Some("serviceaccounts/job/token") if server.has_account => {
                    server.issued += 1;
                    (201, json!({"spec": {"expirationSeconds": 1000}, "status": {"token": server.issued.to_string()}}))
                }
                Some(_) => (404, json!({})),
                None if server.has_account => (200, json!(request.headers()["authorization"].to_str().unwrap())),
                None => (401, json!({})),
            };
            let response = Response::builder().status(code).body(body(document.to_string())).unwrap();
            std::future::ready(Ok::<_, BoxError>(response))
        })));
        let client = account_client(api.clone(), api, "job");
        let after = async |seconds| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            client.get(&PODS, "a", "b").await
        };
        assert_eq!(after(0).await.unwrap(), "Bearer 1");
        assert_eq!(after(700).await.unwrap(), "Bearer 1");
        assert_eq!(after(150).await.unwrap(), "Bearer 2");
        server.lock().is_issuer_down = true;
        assert_eq!(after(900).await.unwrap(), "Bearer 2");
        assert!(after(200).await.unwrap_err().to_string().contains("no token for service account kube-system/job"));
        server.lock().is_issuer_down = false;
        assert_eq!(after(0).await.unwrap(), "Bearer 3");
        server.lock().has_account = false;
        assert_eq!(after(0).await.unwrap_err().code(), Some(401));
        assert_eq!(after(0).await.unwrap(), "Bearer 4");
    }
}
