//! An Ingress's options, with the Secrets and ConfigMaps that they name.

use std::collections::{BTreeMap, HashMap};

use api_client::Key;
use api_types::{ApiObject as _, core::Secret, networking::Ingress};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use super::{
    annotations::{INVALID, NGINX, Note, Parsed, Reach, line, list, token},
    nginx::{
        Nginx,
        access::{Basic, External},
        snippet::Block,
        template,
        upstream::UpstreamTls,
    },
    options::Options,
};
use crate::{
    config::{
        AuthServer, BackendTls, ClientAuth, ClientCertificate, Filter, HeaderChanges, Piece, Target, Template, Trust,
    },
    plan::{
        Input, Lookup, Plan,
        backends::{Port, Wanted},
        owners::{Owners, SHARED_WITH},
        settings::{ISOLATE, Settings},
    },
    proxy::filters::password,
};

/// The bytes of filters for each namespace. Each route has its own copy, so one large Secret could fill all servers.
pub const BUDGET: usize = 64 << 20;

#[derive(Default)]
pub struct Budget<'a>(HashMap<&'a str, usize>);

impl<'a> Budget<'a> {
    /// Returns whether the namespace may have that much more.
    pub(crate) fn charge(&mut self, namespace: &'a str, bytes: usize) -> bool {
        bytes == 0 || {
            let used = self.0.entry(namespace).or_default();
            *used = used.saturating_add(bytes);
            *used <= BUDGET
        }
    }

    pub fn add_to(self, plan: &mut Plan) {
        for (namespace, bytes) in self.0 {
            plan.usage.entry(namespace.to_owned()).or_default().filter_bytes = bytes;
        }
    }

    pub fn warn(ingress: &Ingress, plan: &mut Plan) {
        let limit = BUDGET >> 20;
        let message = format!("paths get 503: a namespace's annotations may take {limit} MiB, counted for each path");
        plan.warn(ingress, "LimitExceeded", message);
    }
}

pub struct Policy<'a> {
    pub ingress: &'a Ingress,
    pub options: Options<'a>,
    pub closes: Option<Reach>,
    pub is_restricted: bool,
    pub resolved: Resolved,
    /// About the bytes that it adds to a route.
    pub size: usize,
}

/// How far an Ingress restricts its paths. Of two with the same path, the stricter one is served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strictness {
    Open,
    /// A snippet refuses or redirects some requests.
    SomeRequests,
    /// It has a login or a list of addresses, or gives 503.
    AllRequests,
}

#[derive(Default)]
pub struct Resolved {
    pub response_headers: Option<Filter>,
    /// Basic and external authentication.
    pub logins: Vec<Filter>,
    pub client: Option<(ClientAuth, Filter)>,
    pub backend_tls: Option<BackendTls>,
    pub standby: Option<Target>,
}

impl<'a> Policy<'a> {
    pub fn new(
        ingress: &'a Ingress,
        &Input { lookup, settings, .. }: &Input<'_>,
        owners: &Owners,
        budget: &mut Budget<'a>,
        plan: &mut Plan,
    ) -> Self {
        let mut options = Options::read(ingress);
        let mut resolved = Resolved::default();
        let mut size = 0;
        let mut fits = true;
        if let Some(nginx) = &options.nginx {
            // Once the budget is spent, no further Secret is parsed.
            if budget.charge(ingress.namespace(), 1) {
                resolved =
                    Resolver { ingress, lookup, settings, owners, plan, notes: &mut options.notes }.resolve(nginx);
                size = size_of_filters(ingress, &resolved);
            }
            fits = budget.charge(ingress.namespace(), size + 1);
        }
        let has_client = options.nginx.as_ref().is_some_and(|nginx| nginx.access.client.is_some());
        let closes = options.closes().max((!fits).then_some(if has_client { Reach::Hosts } else { Reach::Paths }));
        let is_restricted = options.restricts() || closes.is_some();
        if !fits {
            Budget::warn(ingress, plan);
        }
        for note in options.notes.drain(..) {
            plan.warn(ingress, note.reason, note.message);
        }
        Self { ingress, options, closes, is_restricted, resolved, size }
    }

    pub(crate) fn strictness(&self) -> Strictness {
        let checks_clients = self.nginx().is_some_and(|it| it.access.restricts() || it.snippets.denies_clients());
        if checks_clients || self.closes.is_some() {
            Strictness::AllRequests
        } else if self.is_restricted {
            Strictness::SomeRequests
        } else {
            Strictness::Open
        }
    }

    /// Whether it takes a path from an older Ingress, which must not cancel a restriction of its namespace.
    pub(crate) fn outranks(&self, older: &Self) -> bool {
        self.strictness() > older.strictness() && self.namespace() == older.namespace()
    }

    pub fn nginx(&self) -> Option<&Nginx<'a>> {
        self.options.nginx.as_deref()
    }

    pub(crate) fn server_snippet(&self) -> Option<&Block> {
        self.nginx()?.snippets.server.as_ref()
    }

    pub fn namespace(&self) -> &'a str {
        self.ingress.namespace()
    }
}

fn size_of_filters(ingress: &Ingress, resolved: &Resolved) -> usize {
    let annotations = (&ingress.metadata.annotations).into_iter().filter(|(key, _)| key.as_str().starts_with(NGINX));
    let read = serde_json::to_vec(&(&resolved.response_headers, &resolved.logins)).map_or(0, |json| json.len());
    // Parsed, a list or a template is several times as large as its text.
    let revoked = resolved.client.as_ref().and_then(|(auth, _)| auth.revoked.as_ref()).map_or(0, String::len);
    read + revoked + annotations.map(|(_, value)| 8 * value.len()).sum::<usize>()
}

struct Resolver<'a> {
    ingress: &'a Ingress,
    lookup: &'a dyn Lookup,
    settings: &'a Settings,
    owners: &'a Owners,
    plan: &'a mut Plan,
    notes: &'a mut Vec<Note>,
}

impl Resolver<'_> {
    fn resolve(&mut self, nginx: &Nginx<'_>) -> Resolved {
        let access = &nginx.access;
        let paths = Some(Reach::Paths);
        let basic = access.basic.as_ref().and_then(|it| self.part("auth-secret", paths, |this| this.basic(it)));
        let external = access
            .external
            .as_ref()
            .and_then(|it| self.part("auth-proxy-set-headers", paths, |this| this.external(it)));
        let client = access.client.as_ref().and_then(|(secret, filter)| {
            self.part("auth-tls-secret", Some(Reach::Hosts), |this| this.client(secret, filter))
        });
        let backend_tls = nginx
            .upstream
            .tls
            .as_ref()
            .and_then(|it| self.part("proxy-ssl-secret", paths, |this| this.backend_tls(it)));
        let set = nginx.edits.headers.and_then(|name| {
            self.part("custom-headers", None, |this| {
                this.headers(name, |value| line(value).map(|it| template::text(&it)))
            })
        });
        let response_headers =
            set.map(|set| Filter::ResponseHeaders(HeaderChanges { set, ..HeaderChanges::default() }));
        let standby = nginx.upstream.standby.and_then(|it| self.part("default-backend", None, |this| this.standby(it)));
        Resolved { response_headers, logins: basic.into_iter().chain(external).collect(), client, backend_tls, standby }
    }

    /// The headers tell a server of error pages which one to send.
    fn standby(&mut self, name: &str) -> Parsed<Target> {
        let port = self.lookup.service(&self.key(name)).and_then(|service| Some(service.spec.ports.first()?.port));
        let port = port.ok_or_else(|| format!("names the Service {name}, which does not exist or has no port"))?;
        let set = vec![
            ("x-code".into(), template::text("503")),
            ("x-format".into(), vec![Piece::Header("accept".into())]),
            ("x-namespace".into(), template::text(self.ingress.namespace())),
            ("x-ingress-name".into(), template::text(self.ingress.name())),
        ];
        let backend = Some(self.plan.backend(Wanted::service(self.key(name), Port::Number(port))));
        let filters = vec![Filter::RequestHeaders(HeaderChanges { set, ..HeaderChanges::default() })];
        Ok(Target { backend, weight: 1, filters })
    }

    fn part<T>(&mut self, name: &str, closes: Option<Reach>, read: impl FnOnce(&mut Self) -> Parsed<T>) -> Option<T> {
        read(self).map_err(|cause| self.notes.push(Note::new(INVALID, &format!("{NGINX}{name}"), &cause, closes))).ok()
    }

    fn key(&self, name: &str) -> Key {
        Key::new(self.ingress.namespace(), name)
    }

    fn secret(&self, name: &str) -> Parsed<std::sync::Arc<Secret>> {
        self.lookup.secret(&self.key(name)).ok_or_else(|| format!("names the Secret {name}, which does not exist"))
    }

    fn basic(&mut self, basic: &Basic<'_>) -> Parsed<Filter> {
        let name = basic.secret;
        let secret = self.secret(basic.secret)?;
        let lines: Vec<String> = if basic.is_map {
            (&secret.data).into_iter().map(|(user, hash)| format!("{user}:{}", String::from_utf8_lossy(hash))).collect()
        } else {
            let file =
                secret.data.get("auth").ok_or_else(|| format!("names the Secret {name}, which lacks the key auth"))?;
            String::from_utf8_lossy(file).lines().map(Into::into).collect()
        };
        let mut users = BTreeMap::new();
        for line in lines.iter().filter(|line| !line.starts_with('#')) {
            let mut fields = line.trim_end().split(':');
            if let (Some(user), Some(hash)) = (fields.next(), fields.next()) {
                users.entry(user.to_owned()).or_insert_with(|| hash.to_owned());
            }
        }
        let mut cause = None;
        users.retain(|_, hash| password::check(hash).map_err(|error| cause = Some(error)).is_ok());
        if let Some(cause) = cause {
            self.plan.warn(self.ingress, INVALID, format!("some users in the Secret {name} cannot log in: {cause}"));
        }
        if users.is_empty() {
            return Err(format!("names the Secret {name}, which has no user with a usable hash"));
        }
        Ok(Filter::BasicAuth { realm: basic.realm.clone(), users })
    }

    fn external(&mut self, external: &External<'_>) -> Parsed<Filter> {
        let mut filter = external.filter.clone();
        if let Some(name) = external.headers {
            let further = self.headers(name, template::parse)?;
            filter.request_headers.retain(|(name, _)| further.iter().all(|(other, _)| other != name));
            filter.request_headers.extend(further);
        }
        if let AuthServer::Own { others, .. } = &mut filter.server {
            *others = list(self.ingress.annotation(SHARED_WITH).unwrap_or_default()).map(Into::into).collect();
        }
        // Any namespace may claim any host, so with isolation only the Ingress's own are answered without asking DNS.
        let owners = self.owners;
        let namespace = self.ingress.namespace();
        let owner = |host: &str, port| owners.of(host).filter(|_| port == crate::PORTS[usize::from(external.is_tls)]);
        let is_own = |host: &str, port| owner(host, port).is_some_and(|owner| owners.are_shared || owner == namespace);
        if let Some((host, port)) = external.address.as_ref().filter(|(host, port)| !is_own(host, *port)) {
            if let Some(owner) = owner(host, *port) {
                let message = format!(
                    "{NGINX}auth-url names {host} of the namespace {owner}, so requests get 500 if DNS leads to a \
                     node: name the server as SERVICE.{owner}.svc, or turn the setting {ISOLATE} off"
                );
                self.plan.warn(self.ingress, "HostConflict", message);
            }
            let (mut wanted, trust) = match self.settings.service_of(host) {
                Some(key) => (Wanted::service(key, Port::Number((*port).into())), Trust::Unverified),
                None => (Wanted::external(host, *port), Trust::System),
            };
            let server_name = Some(host.clone());
            wanted.tls = external.is_tls.then(|| BackendTls { server_name, trust, ..BackendTls::default() });
            // An event must not tell which Services another namespace has.
            if wanted.service_key().is_some_and(|key| key.namespace == self.ingress.namespace())
                && let Err(cause) = wanted.check(self.lookup)
            {
                self.plan.warn(
                    self.ingress,
                    "InvalidBackend",
                    format!("{NGINX}auth-url refuses all requests: {cause}"),
                );
            }
            filter.server = AuthServer::Backend(self.plan.backend(wanted));
        }
        Ok(Filter::ExternalAuth(filter.into()))
    }

    fn headers(&self, name: &str, parse: impl Fn(&str) -> Parsed<Template>) -> Parsed<Vec<(String, Template)>> {
        let map = self.lookup.config_map(&self.key(name));
        let map = map.ok_or_else(|| format!("names the ConfigMap {name}, which does not exist"))?;
        let header = |name: &str, value: &str| Ok((token(name)?.to_ascii_lowercase(), parse(value.trim())?));
        let all: Parsed<_> = (&map.data).into_iter().map(|(name, value)| header(name, value)).collect();
        all.map_err(|cause| format!("names the ConfigMap {name}, which {cause}"))
    }

    fn authority(&mut self, name: &str, secret: &Secret) -> Parsed<String> {
        let pem = secret.data.get("ca.crt").map(|pem| String::from_utf8_lossy(pem)).unwrap_or_default();
        if CertificateDer::pem_slice_iter(pem.as_bytes()).next().is_none_or(|first| first.is_err()) {
            return Err(format!("names the Secret {name}, which has no PEM certificate in ca.crt"));
        }
        Ok(self.plan.authority(format!("Secret/{}", self.key(name)), &pem))
    }

    fn client(&mut self, name: &str, filter: &ClientCertificate) -> Parsed<(ClientAuth, Filter)> {
        let secret = self.secret(name)?;
        let authority = self.authority(name, &secret)?;
        let revoked = secret.data.get("ca.crl").map(|pem| String::from_utf8_lossy(pem).into_owned());
        let filter = Filter::ClientCertificate(ClientCertificate { authority: authority.clone(), ..filter.clone() });
        Ok((ClientAuth { authority, is_required: false, revoked }, filter))
    }

    fn backend_tls(&mut self, wanted: &UpstreamTls<'_>) -> Parsed<BackendTls> {
        let mut tls = BackendTls {
            server_name: wanted.name.filter(|_| wanted.sends_name).map(Into::into),
            trust: if wanted.verifies { Trust::System } else { Trust::Unverified },
            names: wanted.name.map(Into::into).into_iter().collect(),
            client_certificate: None,
        };
        let Some(name) = wanted.secret else { return Ok(tls) };
        let key = self.key(name);
        let secret = self.secret(name)?;
        if wanted.verifies {
            tls.trust = Trust::Authority(self.authority(name, &secret)?);
        }
        if secret.data.get("tls.crt").is_some() {
            match self.lookup.key_pair(&key).filter(|checked| checked.leaf.is_ok()) {
                Some(checked) => tls.client_certificate = Some(self.plan.certificate(&key, &checked)),
                None => {
                    let cause = "needs a valid certificate in tls.crt and its key in tls.key";
                    let message = format!("backends get no client certificate: the Secret {name} {cause}");
                    self.plan.warn(self.ingress, "InvalidCertificate", message);
                }
            }
        }
        Ok(tls)
    }
}
