//! The service account tokens in a pod's projected volumes, and those that a CSI driver gets.

use std::{collections::HashMap, time::Duration};

use api_client::{Client, Error};
use api_types::{
    ApiObject, Str,
    authentication::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::{Pod, ServiceAccount, ServiceAccountTokenProjection, Volume},
    meta::ObjectMeta,
    storage,
};
use serde_json::{Map, Value, json};
use tracing::warn;

use crate::time::Time;

/// Tokens are renewed after this time at the latest.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// The shortest and the longest time between two requests for a token that is due.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// How long a renewal may take. The pod's worker does nothing else meanwhile.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// By volume and the index of the source, or by audience.
#[derive(Default)]
pub struct Tokens(HashMap<(Str, usize), Token>);

struct Token {
    text: String,
    /// When it was last requested. A token from before the clock was set back is not valid yet.
    requested: Time,
    renew: Time,
    expires: Time,
}

impl Tokens {
    pub fn renew_at(&self) -> Option<Time> {
        self.0.values().map(|token| token.renew).min()
    }

    /// The tokens of one volume by the index of their source, renewed if they are due. A token that cannot be renewed
    /// is used until it expires.
    pub async fn of_volume(
        &mut self,
        client: &Client,
        pod: &Pod,
        volume: &Volume,
    ) -> Result<HashMap<usize, String>, Error> {
        let mut texts = HashMap::new();
        let mut failure = None;
        for (index, source) in volume.projected.iter().flat_map(|projected| &projected.sources).enumerate() {
            let Some(projection) = &source.service_account_token else { continue };
            match self.get_or_renew(client, pod, (volume.name.clone(), index), projection).await {
                Ok(text) => drop(texts.insert(index, text)),
                // The other tokens are still renewed, so that none stays overdue.
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(texts), Err)
    }

    /// The tokens that a CSIDriver requests, as a JSON object by audience.
    pub async fn of_driver(
        &mut self,
        client: &Client,
        pod: &Pod,
        requests: &[storage::TokenRequest],
    ) -> Result<String, Error> {
        let mut tokens = Map::new();
        for storage::TokenRequest { audience, expiration_seconds, .. } in requests {
            let key = (audience.clone(), 0);
            let expiration_seconds = *expiration_seconds;
            let projection =
                ServiceAccountTokenProjection { audience: audience.clone(), expiration_seconds, ..Default::default() };
            let token = self.get_or_renew(client, pod, key.clone(), &projection).await?;
            let expires = self.0.get(&key).map(|token| token.expires.rfc3339());
            tokens.insert(audience.to_string(), json!({"token": token, "expirationTimestamp": expires}));
        }
        Ok(Value::Object(tokens).to_string())
    }

    async fn get_or_renew(
        &mut self,
        client: &Client,
        pod: &Pod,
        key: (Str, usize),
        projection: &ServiceAccountTokenProjection,
    ) -> Result<String, Error> {
        let Some(token) = self.0.get_mut(&key) else {
            let token = request(client, pod, projection).await?;
            return Ok(self.0.entry(key).or_insert(token).text.clone());
        };
        if token.renew.min(token.expires) <= Time::now() || token.requested.is_ahead_of_clock() {
            let renewed = tokio::time::timeout(RENEWAL_TIMEOUT, request(client, pod, projection)).await;
            match renewed.unwrap_or_else(|late| Err(Error::Transport(late.into()))) {
                Ok(renewed) => *token = renewed,
                Err(error) => {
                    let now = Time::now();
                    let left = token.expires.since(Time::now());
                    token.requested = now;
                    if left.is_zero() {
                        token.renew = now + RETRY.1;
                        return Err(error);
                    }
                    token.renew = now + (left / 4).clamp(RETRY.0, RETRY.1);
                    warn!(%error, pod = pod.name(), namespace = pod.namespace(), "cannot renew a token");
                }
            }
        }
        Ok(token.text.clone())
    }
}

async fn request(client: &Client, pod: &Pod, projection: &ServiceAccountTokenProjection) -> Result<Token, Error> {
    let account = pod.spec.service_account_name.non_empty().unwrap_or("default");
    let seconds = projection.expiration_seconds.unwrap_or(3600);
    let bound_to = BoundObjectReference {
        kind: pod.kind().into(),
        api_version: pod.api_version().into(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..BoundObjectReference::default()
    };
    let request = TokenRequest {
        metadata: ObjectMeta::named(pod.namespace(), account),
        spec: TokenRequestSpec {
            audiences: projection.audience.non_empty().into_iter().map(Str::from).collect(),
            expiration_seconds: Some(seconds),
            bound_object_ref: Some(bound_to.into()),
            ..TokenRequestSpec::default()
        },
        ..TokenRequest::default()
    };
    let issued: TokenRequest =
        client.api::<ServiceAccount>().create_subresource(pod.namespace(), account, "token", &request).await?;
    let now = Time::now();
    // The server may grant less than was requested. A lifetime of zero, or of more, means that the clocks differ.
    let requested = Duration::from_secs(seconds.unsigned_abs());
    let granted = Time::from_api(issued.status.expiration_timestamp).since(now);
    let life = if granted.is_zero() { requested } else { granted.min(requested) };
    let renew = now + (life * 4 / 5).clamp(RETRY.0, MAX_AGE);
    Ok(Token { text: issued.status.token.into(), requested: now, renew, expires: now + life })
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, Service, body};
    use http::{Request, Response};

    use super::*;
    use crate::spec::fixture;

    /// A server that issues tokens with this expiration time, or is down.
    fn server(expiration: Option<&'static str>) -> Client {
        Client::over(Service::new(tower::service_fn(move |_: Request<Body>| async move {
            let expiration = expiration.ok_or_else(|| BoxError::from("down"))?;
            let response = json!({"status": {"token": "jwt", "expirationTimestamp": expiration}});
            Ok::<_, BoxError>(Response::new(body(response.to_string())))
        })))
    }

    #[tokio::test]
    async fn no_token_is_left_overdue() {
        let pod = fixture(json!({"metadata": {"namespace": "n", "name": "p"}}));
        let source = json!({"serviceAccountToken": {"expirationSeconds": 600}});
        let volume = fixture(json!({"name": "v", "projected": {"sources": [source, source]}}));
        let mut tokens = Tokens::default();
        let due_in = |tokens: &Tokens, from: Time| tokens.renew_at().unwrap().since(from).as_secs();

        // The server's clock is far behind, then far ahead.
        for expiration in ["2001-01-01T00:00:00Z", "2200-01-01T00:00:00Z"] {
            tokens.0.clear();
            let before = Time::now();
            tokens.of_volume(&server(Some(expiration)), &pod, &volume).await.unwrap();
            assert!((480..600).contains(&due_in(&tokens, before)));
        }

        tokens.0.values_mut().for_each(|token| token.renew = Time(1));
        let before = Time::now();
        assert_eq!(tokens.of_volume(&server(None), &pod, &volume).await.unwrap()[&1], "jwt");
        assert!(due_in(&tokens, before) >= 30);

        tokens.0.values_mut().for_each(|token| (token.renew, token.expires) = (Time(1), Time(1)));
        let before = Time::now();
        assert!(tokens.of_volume(&server(None), &pod, &volume).await.is_err());
        assert!(due_in(&tokens, before) >= 30);
    }

    #[tokio::test]
    async fn a_token_is_renewed_when_the_clock_is_set_back() {
        let pod = fixture(json!({"metadata": {"namespace": "n", "name": "p"}}));
        let volume = fixture(json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {}}]}}));
        let up = server(Some("2200-01-01T00:00:00Z"));
        let down = server(None);
        for (seconds, server, expected, due_within) in
            [(10, &up, "old", 3600), (300, &up, "jwt", 3600), (18_000, &up, "jwt", 3600), (18_000, &down, "old", 30)]
        {
            let requested = Time::now() + Duration::from_secs(seconds);
            let renew = requested + Duration::from_secs(2880);
            let expires = requested + Duration::from_secs(3600);
            let old = Token { text: "old".into(), requested, renew, expires };
            let mut tokens = Tokens(HashMap::from([(("v".into(), 0), old)]));
            assert_eq!(tokens.of_volume(server, &pod, &volume).await.unwrap()[&0], expected, "{seconds}");
            assert!(tokens.renew_at().unwrap().since(Time::now()).as_secs() <= due_within, "{seconds}");
        }
    }
}
