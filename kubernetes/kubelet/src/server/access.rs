//! Who asks, and whether they may. Both are the API server's word, but for client certificates.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use api_client::{
    BoxError, Client, Resource,
    resource::{SUBJECT_ACCESS_REVIEWS, TOKEN_REVIEWS},
};
use http::{HeaderMap, Method, StatusCode, header};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tracing::warn;

use super::Refusal;
use crate::Options;

/// Answers that are kept.
const KEPT: usize = 1024;
/// What a review by the API server may take.
const REVIEW: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    /// Further facts as the API server told them, a JSON object.
    extra: String,
}

/// A client whose certificate the TLS handshake has verified.
pub struct Peer {
    user: User,
    /// Seconds since 1970. A connection can outlive its certificate.
    expires: i64,
}

impl Peer {
    /// The user is the last common name, as for the API server; each organization is a group.
    pub fn of_chain(chain: &[CertificateDer]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().last()?.as_str().ok().filter(|name| !name.is_empty())?.to_owned();
        let groups = subject.iter_organization().filter_map(|group| Some(group.as_str().ok()?.to_owned()));
        let groups = groups.chain(["system:authenticated".to_owned()]).collect();
        Some(Self {
            user: User { name, groups, ..User::default() },
            expires: certificate.validity().not_after.timestamp(),
        })
    }
}

impl User {
    fn anonymous() -> Self {
        Self { name: "system:anonymous".into(), groups: vec!["system:unauthenticated".into()], ..Self::default() }
    }

    fn of_review(user: &Object) -> Self {
        let groups = user.items("/groups").iter().filter_map(|group| Some(group.as_str()?.to_owned())).collect();
        let extra = user.get("extra").map(ToString::to_string).unwrap_or_default();
        Self { name: user.text("/username").to_owned(), uid: user.text("/uid").to_owned(), groups, extra }
    }
}

/// Answers for a while, the oldest dropped first.
struct Answers<K, V>(Mutex<HashMap<K, (Instant, V)>>);

impl<K: std::hash::Hash + Eq + Clone, V: Clone> Answers<K, V> {
    fn new() -> Self {
        Self(Mutex::new(HashMap::new()))
    }

    fn get(&self, key: &K) -> Option<V> {
        self.0.lock().get(key).filter(|(until, _)| *until > Instant::now()).map(|(_, value)| value.clone())
    }

    fn put(&self, key: K, value: V, life: Duration) {
        let (now, mut answers) = (Instant::now(), self.0.lock());
        if answers.len() >= KEPT {
            answers.retain(|_, (until, _)| *until > now);
        }
        if answers.len() >= KEPT
            && let Some(oldest) = answers.iter().min_by_key(|(_, (until, _))| *until).map(|(key, _)| key.clone())
        {
            answers.remove(&oldest);
        }
        answers.insert(key, (now + life, value));
    }
}

pub struct Access {
    client: Client,
    node: String,
    token_review: bool,
    access_review: bool,
    anonymous: bool,
    token_ttl: Duration,
    allowed_ttl: Duration,
    denied_ttl: Duration,
    /// By the token's hash. Bad tokens are kept apart, so that they cannot push out good ones.
    users: Answers<[u8; 32], User>,
    bad_tokens: Answers<[u8; 32], ()>,
    decisions: Answers<(User, &'static str, &'static str), bool>,
}

impl Access {
    pub fn new(client: Client, options: &Options) -> Self {
        Self {
            client,
            node: options.node_name.clone(),
            token_review: options.token_review,
            access_review: options.access_review,
            anonymous: options.anonymous,
            token_ttl: options.token_ttl,
            allowed_ttl: options.allowed_ttl,
            denied_ttl: options.denied_ttl,
            users: Answers::new(),
            bad_tokens: Answers::new(),
            decisions: Answers::new(),
        }
    }

    /// Lets the request through, or says why not. `first` is the first segment of its path.
    pub async fn check(
        &self,
        peer: Option<&Peer>,
        headers: &HeaderMap,
        method: &Method,
        first: &str,
    ) -> Result<(), Refusal> {
        let user = self.authenticate(peer, headers).await;
        let user = user.ok_or_else(|| Refusal(StatusCode::UNAUTHORIZED, "Unauthorized".into()))?;
        if !self.access_review {
            return Ok(());
        }
        let (verb, parts) = (verb(method, first), parts(first));
        for part in parts {
            if self.allows(&user, verb, part).await? {
                return Ok(());
            }
        }
        let (name, parts) = (user.name, parts.join(" "));
        let text = format!("Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{parts}])\n");
        Err(Refusal(StatusCode::FORBIDDEN, text))
    }

    /// Only a request without credentials is anonymous. One whose credentials fail is nobody's.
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
        let review = json!({
            "kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1", "metadata": {}, "spec": {"token": token},
        });
        match self.review(&TOKEN_REVIEWS, &review).await {
            Ok(answer) if answer.flag("/status/authenticated") => {
                let user = User::of_review(&answer["status"]["user"]);
                self.users.put(key, user.clone(), self.token_ttl);
                Some(user)
            }
            Ok(_) => {
                // Briefly: the API server may only not have seen a new token's pod yet.
                self.bad_tokens.put(key, (), self.token_ttl.min(Duration::from_secs(10)));
                None
            }
            Err(error) => {
                warn!(%error, "a token could not be checked");
                None
            }
        }
    }

    async fn review(&self, resource: &Resource, review: &Object) -> Result<Object, BoxError> {
        Ok(tokio::time::timeout(REVIEW, self.client.create(resource, review)).await??)
    }

    async fn allows(&self, user: &User, verb: &'static str, part: &'static str) -> Result<bool, Refusal> {
        let question = (user.clone(), verb, part);
        if let Some(allowed) = self.decisions.get(&question) {
            return Ok(allowed);
        }
        let allowed = self.ask(user, verb, part).await.map_err(|error| {
            warn!(%error, "rights could not be checked");
            let name = &user.name;
            let text = format!("Authorization error (user={name}, verb={verb}, resource=nodes, subresource={part})");
            Refusal(StatusCode::INTERNAL_SERVER_ERROR, text)
        })?;
        self.decisions.put(question, allowed, if allowed { self.allowed_ttl } else { self.denied_ttl });
        Ok(allowed)
    }

    async fn ask(&self, user: &User, verb: &str, part: &str) -> Result<bool, BoxError> {
        let review = json!({
            "kind": "SubjectAccessReview",
            "apiVersion": "authorization.k8s.io/v1",
            "metadata": {},
            "spec": {
                "user": user.name,
                "uid": user.uid,
                "groups": user.groups,
                "extra": serde_json::from_str::<Value>(&user.extra).unwrap_or_default(),
                "resourceAttributes": {
                    "verb": verb, "version": "v1", "resource": "nodes", "subresource": part, "name": self.node,
                },
            },
        });
        Ok(self.review(&SUBJECT_ACCESS_REVIEWS, &review).await?.flag("/status/allowed"))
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

/// The subresources of `nodes` whose right opens this path, any of them.
fn parts(first: &str) -> &'static [&'static str] {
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
    use tower::util::BoxCloneSyncService;

    use super::*;

    /// An API server that knows the token `good`, whose user may only see metrics.
    fn server() -> Client {
        let service = tower::service_fn(|request: Request<Body>| async {
            let sent: Object = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
            let answer = if sent["kind"] == "TokenReview" {
                let user = json!({"username": "prometheus", "groups": ["g"]});
                json!({"status": {"authenticated": sent["spec"]["token"] == "good", "user": user}})
            } else {
                let asked = &sent["spec"];
                let fits = asked["user"] == "prometheus" && asked["resourceAttributes"]["subresource"] == "metrics";
                json!({"status": {"allowed": fits}})
            };
            Ok::<_, api_client::BoxError>(Response::new(body(answer.to_string())))
        });
        Client::over(BoxCloneSyncService::new(service))
    }

    #[tokio::test]
    async fn tokens_and_rights() {
        let access = Access::new(server(), &Options::default());
        let mut headers = HeaderMap::new();
        let check = async |headers: &HeaderMap, path: &str| {
            access.check(None, headers, &Method::GET, path).await.map_err(|Refusal(code, text)| (code.as_u16(), text))
        };
        assert_eq!(check(&headers, "metrics").await, Err((401, "Unauthorized".into())));
        headers.insert("authorization", "Bearer bad".parse().unwrap());
        assert_eq!(check(&headers, "metrics").await, Err((401, "Unauthorized".into())));
        headers.insert("authorization", "Bearer good".parse().unwrap());
        assert_eq!(check(&headers, "metrics").await, Ok(()));
        let refusal = "Forbidden (user=prometheus, verb=get, resource=nodes, subresource(s)=[pods proxy])\n";
        assert_eq!(check(&headers, "pods").await, Err((403, refusal.into())));
    }

    async fn status(access: &Access, peer: Option<&Peer>, token: Option<&str>, first: &str) -> u16 {
        let headers = token.map(|token| (header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap()));
        let checked = access.check(peer, &headers.into_iter().collect(), &Method::GET, first).await;
        checked.map_or_else(|Refusal(code, _)| code.as_u16(), |()| 200)
    }

    #[tokio::test]
    async fn failed_credentials_are_not_anonymous() {
        let access = Access::new(server(), &Options { anonymous: true, access_review: false, ..Options::default() });
        assert_eq!(status(&access, None, None, "pods").await, 200);
        assert_eq!(status(&access, None, Some("bad"), "pods").await, 401);
        assert_eq!(status(&access, None, Some("bad"), "pods").await, 401);
        let expired = Peer { user: User::default(), expires: 1 };
        assert_eq!(status(&access, Some(&expired), None, "pods").await, 401);
        assert_eq!(status(&access, Some(&expired), Some("good"), "pods").await, 200);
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
        assert_eq!(Peer::of_chain(&[certificate.der().clone()]).unwrap().user.name, "last");
    }
}
