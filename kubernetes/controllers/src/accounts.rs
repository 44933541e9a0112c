//! Clients that act as the controllers' service accounts, with tokens from the TokenRequest API.

use std::{sync::Arc, time::Duration};

use api_client::{Body, BoxError, Client, Error, Service, Token, resource::SERVICE_ACCOUNTS};
use http::{Method, Request, Response, StatusCode};
use schema::ObjectExt;
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};
use tracing::warn;

const NAMESPACE: &str = "kube-system";
const LIFETIME_SECONDS: u64 = 3600;
/// The pause after a failed renewal, while the old token is still valid.
const RETRY: Duration = Duration::from_secs(10);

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

/// An error of an inner client for the outer one, which adds the words about the transport again.
pub(crate) fn cause(error: Error) -> BoxError {
    match error {
        Error::Transport(cause) => cause,
        other => other.into(),
    }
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
        let token = self.token().await;
        let token =
            token.map_err(|error| format!("no token for service account {NAMESPACE}/{}: {error}", self.name))?;
        let client = self.anonymous.clone().with_token(Token::Fixed(token.clone()));
        let response = client.send(request).await.map_err(cause)?;
        if response.status() == StatusCode::UNAUTHORIZED {
            // The account was deleted or the signing key replaced. The caller's retry gets a new token.
            self.issued.lock().await.take_if(|issued| issued.token == token);
        }
        Ok(response)
    }

    async fn token(&self) -> Result<String, Error> {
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
        old.renew_at = old.expires_at.min(Instant::now() + RETRY);
        Ok(old.token.clone())
    }

    async fn request_token(&self) -> Result<Issued, Error> {
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"expirationSeconds": LIFETIME_SECONDS},
        });
        let path = format!("{}/token", SERVICE_ACCOUNTS.path(NAMESPACE, &self.name));
        let ask = || self.manager.ask(Method::POST, &path, Some(&request));
        let asked_at = Instant::now();
        let response = match ask().await {
            Err(error) if error.is_not_found() => {
                self.create_account().await?;
                ask().await?
            }
            response => response?,
        };
        let token = response.text("/status/token").to_owned();
        if token.is_empty() {
            return Err(Error::Config("the TokenRequest response has no token".into()));
        }
        // The server may grant less than was asked for. Its expiry time is not used, since clocks differ.
        let granted = response["spec"]["expirationSeconds"].as_u64().unwrap_or(LIFETIME_SECONDS);
        let lifetime = Duration::from_secs(granted.min(LIFETIME_SECONDS));
        Ok(Issued { token, renew_at: asked_at + lifetime * 4 / 5, expires_at: asked_at + lifetime })
    }

    async fn create_account(&self) -> Result<(), Error> {
        let metadata = json!({"name": self.name, "namespace": NAMESPACE});
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
        match self.manager.create(&SERVICE_ACCOUNTS, &account).await {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api_client::{body, resource::PODS};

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
            let (code, answer) = match request.uri().path().strip_prefix("/api/v1/namespaces/kube-system/") {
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
            let response = Response::builder().status(code).body(body(answer.to_string())).unwrap();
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
