//! Generated Ingresses of two namespaces get requests without credentials, and a model of the documented rules says
//! which Services those must not reach. `RUDDER_TEST_ACCESS_CLUSTERS` sets the number of clusters.

use super::*;
use crate::config::wildcard_of;

const HOSTS: &str = "a.test a.test a.test b.test c.other *.test *.test ";
/// Each host with its alias.
const ALIASES: [(&str, &str); 4] =
    [("a.test", "a.alias"), ("b.test", "y.test"), ("c.other", "x.test"), ("*.test", "w.alias")];
const PATHS: &str = "/ / /admin /admin /admin/ /admin/keys /app /admin(/|$)(.*) /(.*) /[a-z]+/keys";
const RESTRICTIONS: &str = "auth-type=basic;auth-secret=users allowlist-source-range=192.0.2.0/24 \
    auth-url=http://auth.tools.svc/verify auth-type=basic;auth-secret=missing denylist-source-range=office \
    configuration-snippet=x server-snippet=x auth-tls-secret=tls auth-tls-secret=missing";
const ASKED_HOSTS: &str = "a.test a.test b.test c.other z.test unknown a.alias y.test x.test w.alias";
const ASKED_PATHS: &str = "/admin /admin/ /admin/x /admin/keys /app/keys /other";
/// What some server reads as one slash.
const SLASHES: &str = "/ / / / / / // /%2F /;x/ /%3Bx/ /%5C /./ /x/../";

#[derive(Clone, Copy, Debug, PartialEq)]
struct Rule {
    host: &'static str,
    path: &'static str,
    type_: &'static str,
}

/// Its Services are `pINDEX` for paths and `dINDEX` as the default backend.
#[derive(Debug)]
struct Model {
    namespace: &'static str,
    rules: Vec<Rule>,
    restriction: &'static str,
    /// A further annotation.
    option: &'static str,
    class: &'static str,
    has_default: bool,
    has_alias: bool,
    is_shared: bool,
    is_over_limit: bool,
}

impl Model {
    fn new(random: &mut Random) -> Self {
        let rule = |random: &mut Random| Rule {
            host: random.word(HOSTS),
            path: random.word(PATHS),
            type_: random.word("Prefix Prefix Exact ImplementationSpecific"),
        };
        let restriction = if random.below(2) == 0 { random.word(RESTRICTIONS) } else { "" };
        let option = random.word("    use-regex=true rewrite-target=/$2 canary=true;canary-weight=100");
        let is_canary = option.starts_with("canary");
        Self {
            namespace: random.word("one one one two"),
            rules: (0..=random.below(2)).map(|_| rule(random)).collect(),
            restriction: if is_canary { "" } else { restriction },
            option,
            class: random.word("nginx rudder rudder"),
            has_default: random.below(3) == 0 && !is_canary,
            has_alias: random.below(3) == 0 && !is_canary,
            is_shared: random.below(4) == 0,
            is_over_limit: !restriction.is_empty() && random.below(3) == 0,
        }
    }

    fn alias(&self) -> Option<(&'static str, &'static str)> {
        let first = self.rules.iter().find(|rule| self.has_alias && !rule.host.is_empty())?;
        ALIASES.into_iter().find(|(host, _)| *host == first.host)
    }

    fn ingress(&self, index: usize) -> Value {
        let rules = self.rules.iter().map(|Rule { host, path, type_ }| format!("{host} {path} {type_} p{index}"));
        let alias = self.alias().map(|(_, alias)| format!("server-alias={alias}")).unwrap_or_default();
        // A snippet refuses all requests in one of these ways, or has an unknown directive.
        let snippet = ["x", "deny all", "return 403"][(index + self.rules.len()) % 3];
        let restriction = self.restriction.replace("snippet=x", &format!("snippet={snippet}"));
        let annotations = [&*restriction, self.option, &alias].into_iter().flat_map(|it| it.split(';'));
        let rules = Vec::from_iter(rules);
        let annotations = Vec::from_iter(annotations.filter(|it| it.contains('=')));
        let mut ingress = chart(&Vec::from_iter(rules.iter().map(String::as_str)), &annotations);
        ingress["metadata"]["namespace"] = self.namespace.into();
        ingress["metadata"]["name"] = format!("i{index}").into();
        ingress["spec"]["ingressClassName"] = self.class.into();
        if self.has_default {
            ingress["spec"]["defaultBackend"] =
                json!({"service": {"name": format!("d{index}"), "port": {"number": 80}}});
        }
        match (self.is_over_limit, self.is_shared) {
            (true, _) => annotated(ingress, owners::SHARED_WITH, &"x".repeat(9000)),
            (_, true) => annotated(ingress, owners::SHARED_WITH, "*"),
            _ => ingress,
        }
    }

    fn names(&self, host: &str) -> bool {
        self.rules.iter().any(|rule| rule.host == host)
    }
}

impl Rule {
    /// Whether it takes the path with any annotations. With `may`, whether it does with some.
    fn takes(&self, path: &str, may: bool) -> bool {
        match self.path {
            "/(.*)" => true,
            "/[a-z]+/keys" => path.ends_with("/keys"),
            "/admin(/|$)(.*)" => path.starts_with("/admin"),
            text if may => path.starts_with(text.trim_end_matches('/')),
            text => path == text || (self.type_ != "Exact" && path.starts_with(text)),
        }
    }
}

struct World<'a> {
    models: &'a [Model],
    owners: BTreeMap<&'a str, &'a str>,
}

impl World<'_> {
    fn served(&self) -> impl Iterator<Item = &Model> {
        self.models.iter().filter(|it| !it.is_over_limit)
    }

    /// The name under which the host is owned.
    fn site(&self, host: &str) -> Option<&str> {
        let owned = |name: &str| self.owners.get_key_value(name).map(|(name, _)| *name);
        owned(host).or_else(|| owned(&wildcard_of(host)?))
    }

    fn may_use(&self, namespace: &str, host: &str) -> bool {
        self.site(host).is_none_or(|site| {
            let has_site = |it: &Model| it.names(site) || it.alias().is_some_and(|(_, alias)| alias == site);
            let shares = |it: &Model| it.namespace == self.owners[site] && it.is_shared && has_site(it);
            self.owners[site] == namespace || self.served().any(shares)
        })
    }

    fn original(&self, alias: &str) -> Option<&str> {
        self.served().find_map(|model| {
            let (host, _) = model.alias().filter(|(_, name)| *name == alias)?;
            [host, alias].iter().all(|it| self.owners.get(it) == Some(&model.namespace)).then_some(host)
        })
    }

    /// The hosts whose rules are tried, in their order.
    fn tried(&self, host: &str) -> Vec<String> {
        let site = self.site(host).unwrap_or(host);
        let original = self.original(site);
        let mut tried = Vec::from_iter([Some(site), original].into_iter().flatten().map(str::to_owned));
        let is_nginx_host = |host: &String| {
            let mut owners = self.served().filter(|it| self.owners.get(&**host) == Some(&it.namespace));
            owners.any(|it| it.class == "nginx" && it.names(host) && !it.option.starts_with("canary"))
        };
        if !tried.iter().any(is_nginx_host) {
            let wildcards = [original.and_then(wildcard_of), wildcard_of(host)];
            tried.extend(wildcards.into_iter().flatten().chain([String::new()]));
        }
        tried.insert(0, host.into());
        tried
    }

    /// Whether a restriction of the namespace takes the request, and no open rule may come before it.
    fn protects(&self, namespace: &str, host: &str, path: &str) -> bool {
        let tried = self.tried(host);
        let level = |rule: &Rule| tried.iter().position(|it| it == rule.host);
        let open = || self.served().filter(|it| it.restriction.is_empty() && !it.option.starts_with("canary"));
        let is_first = |rule: &Rule| {
            open().all(|model| {
                model.rules.iter().filter(|other| level(other).is_some() && other.takes(path, true)).all(|other| {
                    let is_longer = rule.path.trim_end_matches('/').len() > other.path.len()
                        && !(other.type_ == "Exact" && other.path == path);
                    let wins = is_longer || (other == rule && model.namespace == namespace);
                    level(rule) < level(other) || (rule.host == other.host && wins)
                })
            })
        };
        let site = self.original(host).or(self.site(host));
        self.models.iter().filter(|it| it.namespace == namespace && !it.restriction.is_empty()).any(|model| {
            let is_for_hosts = ["server-snippet", "auth-tls"].iter().any(|it| model.restriction.starts_with(it));
            model.rules.iter().filter(|rule| level(rule).is_some() && self.may_use(namespace, rule.host)).any(|rule| {
                (is_for_hosts && site == Some(rule.host) && self.owners[rule.host] == namespace)
                    || (rule.takes(path, false) && is_first(rule))
            })
        })
    }

    /// Returns the rule that is broken if the request reaches this Service.
    fn broken(&self, service: &str, host: &str, path: &str) -> Option<&'static str> {
        let model = &self.models[service[1..].parse::<usize>().unwrap()];
        let is_restricted = |host: &str| {
            self.models
                .iter()
                .any(|it| !it.restriction.is_empty() && it.names(host) && self.may_use(it.namespace, host))
        };
        let evades = service.starts_with('d')
            && !self.tried(host).iter().any(|host| model.names(host))
            && model
                .rules
                .iter()
                .any(|it| is_restricted(it.host) || wildcard_of(it.host).is_some_and(|it| is_restricted(&it)));
        let is_tried = service.starts_with('d') || self.tried(host).iter().any(|host| model.names(host));
        [
            (!is_tried, "rules that the host does not inherit"),
            (!model.restriction.is_empty() || model.is_over_limit, "its own restriction"),
            (!self.may_use(model.namespace, host), "another namespace's host"),
            (self.protects(model.namespace, host, path), "a protected path"),
            (evades, "a restricted host's default backend"),
        ]
        .into_iter()
        .find_map(|(is_broken, rule)| is_broken.then_some(rule))
    }
}

fn spelling(host: &str, path: &str, random: &mut Random) -> String {
    let mut request = if random.below(4) == 0 { host.to_uppercase() } else { host.into() };
    request += random.word("   . :80 .:8080");
    for segment in path.split('/').skip(1) {
        request += random.word(SLASHES);
        request += &if random.below(4) == 0 { segment.replace('a', "%61") } else { segment.into() };
        request += if random.below(8) == 0 { ";v=1" } else { "" };
    }
    request
}

/// Returns the number of requests that reached a Service, and the first that should not have.
async fn explore(seed: u64) -> (usize, Option<String>) {
    let random = &mut Random(seed);
    let models = Vec::from_iter((0..2 + random.below(4)).map(|_| Model::new(random)));
    // Without a served Ingress, no port is open.
    if models.iter().all(|it| it.is_over_limit) {
        return (0, None);
    }
    let proxy = Running::new(&Vec::from_iter(models.iter().enumerate().map(|(index, it)| it.ingress(index)))).await;
    let world = World { models: &models, owners: proxy.record.lines().filter_map(|it| it.split_once(' ')).collect() };
    let mut reached = 0;
    for host in ASKED_HOSTS.split(' ').flat_map(|host| [host; 2]) {
        let path = random.word(ASKED_PATHS);
        let request = spelling(host, path, random);
        let answer = proxy.ask(&request, &[]).await;
        let service = answer.header("service");
        if service.starts_with(['p', 'd']) {
            reached += 1;
            if let Some(rule) = world.broken(service, host, path) {
                let models = Vec::from_iter(models.iter().map(|model| format!("{model:?}"))).join("\n  ");
                return (reached, Some(format!("{seed}: {request} reaches {service} despite {rule}\n  {models}")));
            }
        }
    }
    (reached, None)
}

#[test]
fn no_request_without_credentials_reaches_a_protected_path_or_a_strangers_service() {
    let clusters = std::env::var("RUDDER_TEST_ACCESS_CLUSTERS").map_or(400, |count| count.parse().unwrap());
    let mut reached = 0;
    let mut faults = Vec::new();
    // The further seeds give rare cases: a default backend below a restricted broad rule, also through an alias.
    for seed in (0..clusters).chain([1429, 1788, 2257]) {
        // The end of a runtime closes its cluster's sockets.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (count, fault) = runtime.block_on(explore(seed));
        reached += count as u64;
        faults.extend(fault);
    }
    faults.sort_by_key(String::len);
    assert!(
        faults.is_empty(),
        "{} clusters, the smallest:\n{}",
        faults.len(),
        faults[..faults.len().min(10)].join("\n")
    );
    assert!(reached > clusters, "only {reached} requests reached a Service");
}
