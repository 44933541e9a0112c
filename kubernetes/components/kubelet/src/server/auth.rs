//! Authentication and authorization of requests. Client certificates are verified here; tokens and permissions are
//! checked by the API server.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use api_client::Client;
use api_types::{
    BuiltIn, Str,
    authentication::{TokenReview, UserInfo},
    authorization::{ResourceAttributes, SubjectAccessReview},
};
use http::{HeaderMap, Method, StatusCode, header};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tracing::warn;

use super::HttpError;
use crate::Options;

/// The most entries in each cache of review results.
const CACHE_SIZE: usize = 1024;
/// How long a review by the API server may take.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(30);
/// The most concurrent token reviews. Anyone can cause one, and they share the node's capacity in the API server.
const TOKEN_REVIEWS_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
enum ReviewError {
    #[error("{0}")]
    Api(#[from] api_client::Error),
    #[error("{0}")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct User {
    name: Str,
    uid: Str,
    groups: Vec<Str>,
    /// The user's extra attributes from the TokenReview.
    extra: Vec<(Str, Vec<Str>)>,
}

/// A client whose certificate the TLS handshake has verified.
pub struct Peer {
    user: User,
    /// The certificate's expiry in seconds since 1970. A connection can outlive its certificate.
    expires: i64,
}

impl Peer {
    /// The user is the last common name, as for the API server; each organization is a group.
    pub fn from_chain(chain: &[CertificateDer]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().last()?.as_str().ok().filter(|name| !name.is_empty())?.into();
        let groups = subject.iter_organization().filter_map(|group| Some(group.as_str().ok()?.into()));
        let groups = groups.chain(["system:authenticated".into()]).collect();
        Some(Self {
            user: User { name, groups, ..User::default() },
            expires: certificate.validity().not_after.timestamp(),
        })
    }

    /// Whether the certificate is this user's, and has not expired.
    pub fn is(&self, user: &str) -> bool {
        self.user.name == user && time::OffsetDateTime::now_utc().unix_timestamp() <= self.expires
    }
}

impl User {
    fn anonymous() -> Self {
        Self { name: "system:anonymous".into(), groups: vec!["system:unauthenticated".into()], ..Self::default() }
    }

    fn from_review(user: &UserInfo) -> Self {
        let extra = user.extra.iter().map(|(key, values)| (key.clone(), values.to_vec())).collect();
        Self { name: user.username.clone(), uid: user.uid.clone(), groups: user.groups.to_vec(), extra }
    }
}

/// A bounded cache whose entries expire. When it is full, the entry that expires first is dropped.
struct ExpiringCache<K, V>(Mutex<HashMap<K, (Instant, V)>>);

impl<K: std::hash::Hash + Eq + Clone, V: Clone> ExpiringCache<K, V> {
    fn new() -> Self {
        Self(Mutex::new(HashMap::new()))
    }

    fn get(&self, key: &K) -> Option<V> {
        self.0.lock().get(key).filter(|(until, _)| *until > Instant::now()).map(|(_, value)| value.clone())
    }

    fn put(&self, key: K, value: V, ttl: Duration) {
        let now = Instant::now();
        let mut entries = self.0.lock();
        if entries.len() >= CACHE_SIZE {
            entries.retain(|_, (until, _)| *until > now);
        }
        if entries.len() >= CACHE_SIZE
            && let Some(oldest) = entries.iter().min_by_key(|(_, (until, _))| *until).map(|(key, _)| key.clone())
        {
            entries.remove(&oldest);
        }
        entries.insert(key, (now + ttl, value));
    }
}

pub struct Auth {
    client: Client,
    node: String,
    token_review: bool,
    access_review: bool,
    anonymous: bool,
    token_ttl: Duration,
    allowed_ttl: Duration,
    denied_ttl: Duration,
    /// The users by the hash of their token. Bad tokens are cached separately, so that they cannot push out good ones.
    users: ExpiringCache<[u8; 32], User>,
    bad_tokens: ExpiringCache<[u8; 32], ()>,
    decisions: ExpiringCache<(User, &'static str, &'static str), bool>,
    token_reviews: Semaphore,
}

impl Auth {
    pub fn new(client: Client, options: &Options) -> Self {
        Self {
            client: client.with_retries(),
            node: options.node_name.clone(),
            token_review: options.token_review,
            access_review: options.access_review,
            anonymous: options.anonymous,
            token_ttl: options.token_ttl,
            allowed_ttl: options.allowed_ttl,
            denied_ttl: options.denied_ttl,
            users: ExpiringCache::new(),
            bad_tokens: ExpiringCache::new(),
            decisions: ExpiringCache::new(),
            token_reviews: Semaphore::new(TOKEN_REVIEWS_MAX),
        }
    }

    /// Authenticates and authorizes a request. `first` is the first segment of its path.
    pub async fn check(
        &self,
        peer: Option<&Peer>,
        headers: &HeaderMap,
        method: &Method,
        first: &str,
    ) -> Result<(), HttpError> {
        let user = self.authenticate(peer, headers).await;
        let user = user.ok_or_else(|| HttpError(StatusCode::UNAUTHORIZED, "Unauthorized".into()))?;
        if !self.access_review {
            return Ok(());
        }
        let verb = verb(method, first);
        let subresources = subresources(first);
        for subresource in subresources {
            if self.allows(&user, verb, subresource).await? {
                return Ok(());
            }
        }
        let name = user.name;
        let subresources = subresources.join(" ");
        let text = format!("Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{subresources}])\n");
        Err(HttpError(StatusCode::FORBIDDEN, text))
    }

    /// Only a request without credentials is anonymous. One with invalid credentials is rejected.
    async fn authenticate(&self, peer: Option<&Peer>, headers: &HeaderMap) -> Option<User> {
        let now = time::OffsetDateTime::now_utc().unix_timestamp();
        match (peer, bearer(headers).filter(|_| self.token_review)) {
            (Some(peer), _) if now <= peer.expires => Some(peer.user.clone()),
            (_, Some(token)) => self.by_token(&token).await,
            (Some(_), None) => None,
            (None, None) => self.anonymous.then(User::anonymous),
        }
    }

    async fn by_token(&self, token: &str) -> Option<User> {
        let key: [u8; 32] = Sha256::digest(token).into();
        if let Some(user) = self.users.get(&key) {
            return Some(user);
        }
        if self.bad_tokens.get(&key).is_some() {
            return None;
        }
        let _turn = tokio::time::timeout(REVIEW_TIMEOUT, self.token_reviews.acquire()).await.ok()?.ok()?;
        let mut review = TokenReview::default();
        review.spec.token = token.into();
        match self.review(&review).await {
            Ok(review) if review.status.authenticated => {
                let user = User::from_review(&review.status.user);
                self.users.put(key, user.clone(), self.token_ttl);
                Some(user)
            }
            Ok(_) => {
                // The result is cached only briefly, because the API server may not have seen a new token's pod yet.
                self.bad_tokens.put(key, (), self.token_ttl.min(Duration::from_secs(10)));
                None
            }
            Err(error) => {
                warn!(%error, "failed to review a token");
                None
            }
        }
    }

    async fn review<K: BuiltIn>(&self, review: &K) -> Result<K, ReviewError> {
        Ok(tokio::time::timeout(REVIEW_TIMEOUT, self.client.api().create(review)).await??)
    }

    async fn allows(&self, user: &User, verb: &'static str, subresource: &'static str) -> Result<bool, HttpError> {
        let key = (user.clone(), verb, subresource);
        if let Some(allowed) = self.decisions.get(&key) {
            return Ok(allowed);
        }
        let allowed = self.review_access(user, verb, subresource).await.map_err(|error| {
            warn!(%error, "failed to review access");
            let name = &user.name;
            let text =
                format!("Authorization error (user={name}, verb={verb}, resource=nodes, subresource={subresource})");
            HttpError(StatusCode::INTERNAL_SERVER_ERROR, text)
        })?;
        self.decisions.put(key, allowed, if allowed { self.allowed_ttl } else { self.denied_ttl });
        Ok(allowed)
    }

    async fn review_access(&self, user: &User, verb: &str, subresource: &str) -> Result<bool, ReviewError> {
        let attributes = ResourceAttributes {
            verb: verb.into(),
            version: "v1".into(),
            resource: "nodes".into(),
            subresource: subresource.into(),
            name: self.node.as_str().into(),
            ..ResourceAttributes::default()
        };
        let mut review = SubjectAccessReview::default();
        review.spec.user = user.name.clone();
        review.spec.uid = user.uid.clone();
        review.spec.groups = user.groups.clone().into();
        review.spec.extra = user.extra.iter().cloned().collect();
        review.spec.resource_attributes = Some(attributes.into());
        Ok(self.review(&review).await?.status.allowed)
    }
}

fn bearer(headers: &HeaderMap) -> Option<String> {
    let value = String::from_utf8_lossy(headers.get(header::AUTHORIZATION)?.as_bytes());
    let mut words = value.split_whitespace();
    words.next().filter(|scheme| scheme.eq_ignore_ascii_case("bearer"))?;
    words.next().map(str::to_owned)
}

fn verb(method: &Method, first: &str) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        // A WebSocket begins with GET, but permission to read must not let anyone run commands.
        "GET" if matches!(first, "exec" | "attach" | "portForward") => "create",
        "GET" => "get",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    }
}

/// The subresources of `nodes` that grant access to this path. Permission for any one of them is enough.
fn subresources(first: &str) -> &'static [&'static str] {
    match first {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "statusz" => &["statusz"],
        "flagz" => &["configz"],
        _ => &["proxy"],
    }
}

#[cfg(test)]
mod tests {
    use api_client::{Body, body};
    use http::{Request, Response};
    use http_body_util::BodyExt;
    use serde_json::{Value, json};
    use tower::util::BoxCloneSyncService;

    use super::*;

    /// An API server that knows the token `good`, whose user may only read metrics.
    fn server() -> Client {
        let service = tower::service_fn(|request: Request<Body>| async {
            let sent: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
            let response = if sent["kind"] == "TokenReview" {
                let user = json!({"username": "prometheus", "groups": ["g"]});
                json!({"status": {"authenticated": sent["spec"]["token"] == "good", "user": user}})
            } else {
                let spec = &sent["spec"];
                let fits = spec["user"] == "prometheus" && spec["resourceAttributes"]["subresource"] == "metrics";
                json!({"status": {"allowed": fits}})
            };
            Ok::<_, api_client::BoxError>(Response::new(body(response.to_string())))
        });
        Client::over(BoxCloneSyncService::new(service))
    }

    #[tokio::test]
    async fn tokens_and_permissions_are_reviewed() {
        let auth = Auth::new(server(), &Options::default());
        let mut headers = HeaderMap::new();
        let check = async |headers: &HeaderMap, path: &str| {
            auth.check(None, headers, &Method::GET, path).await.map_err(|HttpError(code, text)| (code.as_u16(), text))
        };
        assert_eq!(check(&headers, "metrics").await, Err((401, "Unauthorized".into())));
        headers.insert("authorization", "Bearer bad".parse().unwrap());
        assert_eq!(check(&headers, "metrics").await, Err((401, "Unauthorized".into())));
        headers.insert("authorization", "Bearer good".parse().unwrap());
        assert_eq!(check(&headers, "metrics").await, Ok(()));
        let message = "Forbidden (user=prometheus, verb=get, resource=nodes, subresource(s)=[pods proxy])\n";
        assert_eq!(check(&headers, "pods").await, Err((403, message.into())));
    }

    async fn status(auth: &Auth, peer: Option<&Peer>, token: Option<&str>, first: &str) -> u16 {
        let headers = token.map(|token| (header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap()));
        let checked = auth.check(peer, &headers.into_iter().collect(), &Method::GET, first).await;
        checked.map_or_else(|HttpError(code, _)| code.as_u16(), |()| 200)
    }

    #[tokio::test]
    async fn failed_credentials_are_not_anonymous() {
        let auth = Auth::new(server(), &Options { anonymous: true, access_review: false, ..Options::default() });
        assert_eq!(status(&auth, None, None, "pods").await, 200);
        assert_eq!(status(&auth, None, Some("bad"), "pods").await, 401);
        assert_eq!(status(&auth, None, Some("bad"), "pods").await, 401);
        let expired = Peer { user: User::default(), expires: 1 };
        assert_eq!(status(&auth, Some(&expired), None, "pods").await, 401);
        assert_eq!(status(&auth, Some(&expired), Some("good"), "pods").await, 200);
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_tokens_wait_for_their_review_and_known_ones_do_not() {
        let auth = Auth::new(server(), &Options::default());
        assert_eq!(status(&auth, None, Some("good"), "metrics").await, 200);
        let busy = auth.token_reviews.try_acquire_many(u32::try_from(TOKEN_REVIEWS_MAX).unwrap()).unwrap();
        let mut unknown = std::pin::pin!(status(&auth, None, Some("bad"), "metrics"));
        assert!(tokio::time::timeout(REVIEW_TIMEOUT / 2, &mut unknown).await.is_err());
        assert_eq!(status(&auth, None, Some("good"), "metrics").await, 200);
        drop(busy);
        assert_eq!(unknown.await, 401);
    }

    #[test]
    fn streams_need_more_than_permission_to_read() {
        assert_eq!(["exec", "attach", "portForward"].map(|first| verb(&Method::GET, first)), ["create"; 3]);
        assert_eq!(verb(&Method::GET, "containerLogs"), "get");
    }

    #[test]
    fn the_last_common_name_counts() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "first");
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "last");
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert_eq!(Peer::from_chain(&[certificate.der().clone()]).unwrap().user.name, "last");
    }
}
