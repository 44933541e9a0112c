//! Checks that the changes add up to the plan of the whole cluster, and that each plans only a few Ingresses and routes.

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::*;
use crate::{
    certificate,
    config::{Changes, Config, Kept, Update},
    plan::{
        acme::{self, Authority},
        fixture::{Cluster, decode, tls_secret},
        gateway::{Id, Kind, ParentOutcome, tests as gateways},
    },
};

const NGINX: &str = "nginx.ingress.kubernetes.io/";
const NAMESPACES: [&str; 2] = ["a", "b"];
const DAY: i64 = 24 * 3600;

/// A cluster, its planner, and all who follow that.
struct World {
    cluster: Cluster,
    ingresses: Ingresses,
    planner: Planner,
    /// As the controller keeps it.
    plan: Plan,
    /// As a node keeps it.
    config: Config,
    /// As the updates build it.
    proxy: Config,
}

/// What one change has cost.
#[derive(Debug, PartialEq)]
struct Work {
    is_complete: bool,
    planned: usize,
    sites_sent: usize,
}

fn patch<K: Ord, V>(map: &mut BTreeMap<K, V>, changes: Changes<K, V>) {
    for (key, value) in changes {
        map.remove(&key);
        map.extend(value.map(|value| (key, value)));
    }
}

impl World {
    fn new(part_size: PartSize) -> Self {
        Self {
            cluster: gateways::cluster(),
            ingresses: Ingresses::new(),
            planner: Planner { part_size, ..Planner::default() },
            plan: Plan::default(),
            config: Config::default(),
            proxy: Config::default(),
        }
    }

    fn put(&mut self, ingress: &Value) {
        let key = Key::of(ingress);
        self.ingresses.insert(key.clone(), decode(ingress));
        self.planner.invalidate(Read::Ingress(key));
    }

    fn delete(&mut self, key: Key) {
        self.ingresses.remove(&key);
        self.planner.invalidate(Read::Ingress(key));
    }

    fn put_route(&mut self, kind: Kind, key: Key, spec: Option<Value>) {
        self.cluster.gateways.set(kind, key.clone(), None);
        spec.into_iter().for_each(|spec| gateways::put(&mut self.cluster, kind, &key.to_string(), spec));
        self.planner.invalidate(Read::Route((kind, key)));
    }

    fn sync(&mut self) -> Work {
        self.planner.set_record(&self.cluster.record);
        let input = self.cluster.input();
        let draft = self.planner.draft_changes(&input, &self.ingresses);
        let draft = draft.unwrap_or_else(|| self.planner.draft_all(&input, &self.ingresses));
        let (mut change, _) = self.planner.commit(draft);

        let config = change.written.config.clone();
        let update = change.update(&mut self.config);
        change.written.config = config;
        let planned = change.written.served.len() + change.written.gateway.routes.len();
        let work = Work { is_complete: change.is_complete, planned, sites_sent: update.sites.len() };
        self.send(update);
        self.apply(change);
        work
    }

    fn send(&mut self, mut update: Update) {
        for (key, runs) in &update.kept {
            let (_, site) = update.sites.iter_mut().find(|(other, _)| other == key).unwrap();
            let site = site.as_mut().unwrap();
            site.routes =
                Kept::merge(runs, &self.proxy.sites[key].routes, std::mem::take(&mut site.routes).into_iter());
        }
        if let Some(settings) = update.settings {
            self.proxy.settings = settings;
        }
        patch(&mut self.proxy.frontends, update.frontends);
        patch(&mut self.proxy.sites, update.sites);
        patch(&mut self.proxy.certificates, update.certificates);
        patch(&mut self.proxy.authorities, update.authorities);
    }

    /// Also checks that the controller skips no work that is due.
    fn apply(&mut self, change: Change) {
        if change.is_complete {
            return self.plan.apply(change);
        }
        let certificates = |plan: &Plan| {
            let of_sites = plan.config.sites.iter().filter_map(|(key, site)| Some((key.clone(), site.tls.clone()?)));
            (Vec::from_iter(of_sites), plan.running_out.clone())
        };
        let differences = change.differences(&self.plan);
        let owners = self.plan.owners.clone();
        let presented = certificates(&self.plan);
        let orders = self.plan.acme.wanted.clone();
        let problems = self.plan.problems.clone();
        let served = self.plan.served.clone();
        let mut routes = route_outcomes(&self.plan);
        self.plan.apply(change);
        let mut new_routes = route_outcomes(&self.plan);
        for all in [&mut routes, &mut new_routes] {
            all.retain(|id, _| !differences.routes.contains(id));
        }
        assert!(routes == new_routes);
        assert_eq!(differences.owners, owners != self.plan.owners);
        assert!(differences.certificates || presented == certificates(&self.plan));
        assert_eq!(differences.orders, orders != self.plan.acme.wanted);
        assert_eq!(differences.problems, problems != self.plan.problems);
        assert_eq!(differences.served, &served ^ &self.plan.served);
    }

    fn check(&self, context: &str) {
        let routes = Vec::from_iter(self.cluster.gateways.all_routes().cloned());
        let (part, whole) = record_plan(&self.cluster.input(), self.ingresses.values().cloned().collect(), &routes);
        for config in [&self.plan.config, &self.config, &self.proxy] {
            for key in whole.config.sites.keys().chain(config.sites.keys()) {
                assert_eq!(config.sites.get(key), whole.config.sites.get(key), "{context}: {key:?}");
            }
            assert!(*config == whole.config, "{context}");
        }
        assert_eq!(self.plan.backends, whole.backends, "{context}");
        assert_eq!(self.plan.served, whole.served, "{context}");
        assert_eq!(self.plan.owners, whole.owners, "{context}");
        assert_eq!(self.plan.running_out, whole.running_out, "{context}");
        assert_eq!(self.plan.acme.wanted, whole.acme.wanted, "{context}");
        assert_eq!(self.plan.acme.authority, whole.acme.authority, "{context}");
        let [followed, expected] = [&self.plan, &whole].map(|plan| HashSet::<_>::from_iter(&plan.problems));
        assert_eq!(followed, expected, "{context}");
        let [followed, expected] = [&self.plan, &whole].map(|plan| {
            let listeners = plan.gateway.gateways.iter().flat_map(|it| &it.parents).flat_map(|it| &it.listeners);
            let listeners = listeners.map(|it| (it.attached_routes, &it.rejected, &it.unresolved, &it.unusable));
            let policies = plan.gateway.policies.iter().map(|(key, it)| (key, &it.ancestors, &it.rejected));
            (Vec::from_iter(listeners), Vec::from_iter(policies))
        });
        assert_eq!(followed, expected, "{context}");
        assert!(route_outcomes(&self.plan) == route_outcomes(&whole), "{context}");
        let is_lookup = |read: &&Read| !matches!(read, Read::Ingress(_) | Read::Route(_) | Read::Host(_));
        let lookups = self.planner.readers.keys().filter(is_lookup);
        assert_eq!(HashSet::from_iter(lookups.cloned()), part.reads, "{context}");
    }
}

/// The address of a route stands for its generation.
fn route_outcomes(plan: &Plan) -> BTreeMap<Id, (*const Route, Vec<ParentOutcome>)> {
    let routes = plan.gateway.routes.iter();
    routes.map(|(id, (route, parents))| (id.clone(), (Arc::as_ptr(route), parents.clone()))).collect()
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

fn rule(host: &str, path: &str, service: &str) -> Value {
    json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend(service)}]}})
}

/// Draws objects from few names, so that they often meet.
struct Random(StdRng);

impl Random {
    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.0).unwrap().clone()
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.0.random_ratio(1, count)
    }

    fn wildcard(&mut self) -> String {
        self.of(&["*.x.org", "*.y.org", "*.org"]).into()
    }

    fn name(&mut self) -> String {
        let prefix = if self.one_in(8) { "www." } else { "" };
        format!("{prefix}h{}.{}.org", self.0.random_range(0..12), self.of(&["x", "y"]))
    }

    fn host(&mut self) -> String {
        match self.0.random_range(0..40) {
            0 => String::new(),
            1 => self.wildcard(),
            _ => self.name(),
        }
    }

    fn key(&mut self) -> Key {
        Key::new(self.of(&NAMESPACES), self.0.random_range(0..8_u8).to_string())
    }

    fn annotation(&mut self) -> (String, String) {
        let name = self.name();
        let auth_url = format!("http://{name}/check");
        let choices = [
            ("rudder.io/shared-with", "*"),
            ("rudder.io/acme", "false"),
            ("kubernetes.io/ingress.class", "nginx"),
            ("server-alias", name.as_str()),
            ("from-to-www-redirect", "true"),
            ("auth-url", auth_url.as_str()),
            ("auth-tls-secret", "tls"),
            ("whitelist-source-range", "10.0.0.0/8"),
            ("use-regex", "true"),
            ("canary", "true"),
            ("ssl-passthrough", "true"),
            ("custom-headers", "ca"),
            ("server-snippet", "location /closed { return 403; }"),
            ("force-ssl-redirect", "true"),
        ];
        let (key, value) = self.of(&choices);
        (if key.contains('/') { key.into() } else { format!("{NGINX}{key}") }, value.into())
    }

    fn rule(&mut self) -> Value {
        let too_long = "/x".repeat(300);
        let path = self.of(&["/", "/", "/one", "/(two)", "/.well-known/acme-challenge/t"]);
        let path = if self.one_in(150) { too_long.as_str() } else { path };
        rule(&self.host(), path, self.of(&["web", "other"]))
    }

    fn ingress(&mut self) -> Value {
        let Key { namespace, name } = self.key();
        let created = format!("2026-01-0{}T00:00:00Z", self.of(&[1, 2, 3]));
        let annotations: Value = (0..self.of(&[0, 0, 1, 2])).map(|_| self.annotation()).collect();
        let rules: Vec<Value> = (0..self.of(&[1, 1, 1, 2])).map(|_| self.rule()).collect();
        let hosts = [json!([]), json!([self.host()]), json!([self.wildcard()]), json!([self.wildcard()])];
        let tls = json!([{"hosts": self.of(&hosts), "secretName": self.of(&["tls", "tls", "other"])}]);
        let mut spec = json!({"rules": rules});
        if self.one_in(2) {
            spec["tls"] = tls;
        }
        if self.one_in(40) {
            spec["defaultBackend"] = backend("web");
        }
        if self.one_in(60) {
            spec["rules"] = json!([]);
        }
        let metadata =
            json!({"namespace": namespace, "name": name, "creationTimestamp": created, "annotations": annotations});
        json!({"metadata": metadata, "spec": spec})
    }

    fn route(&mut self) -> Value {
        let hosts = Vec::from_iter((0..if self.one_in(20) { 0 } else { self.of(&[1, 1, 1, 2]) }).map(|_| self.host()));
        let parent = |random: &mut Self| json!({"namespace": random.of(&NAMESPACES), "name": "gateway"});
        let parents = Vec::from_iter((0..self.of(&[1, 1, 2])).map(|_| parent(self)));
        let (kind, path) =
            self.of(&[("PathPrefix", "/"), ("PathPrefix", "/one"), ("Exact", "/.well-known/acme-challenge/t")]);
        let backend = json!({"name": self.of(&["web", "web", "web", "other"]), "port": 80});
        let rule = json!({"matches": [{"path": {"type": kind, "value": path}}], "backendRefs": [backend]});
        let rules = if self.one_in(30) { json!("unreadable") } else { json!([rule]) };
        json!({"parentRefs": parents, "hostnames": hosts, "rules": rules})
    }

    /// Of 20 changes of an Ingress or a route, `routes` are of a route.
    fn change(&mut self, world: &mut World, routes: u32) {
        let namespace = self.of(&NAMESPACES);
        let other = Key::new(namespace, "other");
        let cluster = &mut world.cluster;
        match self.0.random_range(0..30) {
            choice @ 0..20 if self.0.random_ratio(routes, 20) => {
                let kind =
                    self.of(&[Kind::HttpRoute, Kind::HttpRoute, Kind::HttpRoute, Kind::GrpcRoute, Kind::TlsRoute]);
                world.put_route(kind, self.key(), (choice < 16).then(|| self.route()));
            }
            0..16 => world.put(&self.ingress()),
            16..20 => world.delete(self.key()),
            20..23 => cluster.record = world.plan.record(),
            23 => cluster.record += &format!("{} {namespace}\n", self.of(&[Self::name, Self::wildcard])(self)),
            24 | 25 => {
                let web = cluster.services[&Key::new(namespace, "web")].clone();
                let external = decode(&json!({"spec": {"type": "ExternalName", "externalName": "10.9.0.1"}}));
                patch(&mut cluster.services, vec![(other.clone(), self.of(&[None, Some(web), Some(external)]))]);
                world.planner.invalidate(Read::Service(other));
            }
            26 | 27 => {
                let end = certificate::now() + self.of(&[-1, 5, 50]) * DAY;
                let secret = Arc::new(tls_secret(&self.wildcard(), end - 90 * DAY..end));
                let issued = format!("rudder-acme-{}", acme::digest(&[namespace, &self.name()]));
                let key = self.of(&[other.clone(), other, Key::new(acme::NAMESPACE, issued)]);
                patch(&mut cluster.secrets, vec![(key.clone(), (!self.one_in(4)).then_some(secret))]);
                world.planner.invalidate(Read::Certificate(key));
            }
            _ => {
                self.change_common(cluster, namespace);
                world.planner.invalidate_all();
            }
        }
    }

    fn put_gateway(&mut self, cluster: &mut Cluster, namespace: &str) {
        let listeners = Vec::from_iter((0..self.of(&[1, 1, 2])).map(|_| {
            let kinds = [("HTTP", 80), ("HTTP", 80), ("HTTPS", 443), ("HTTPS", 443), ("TLS", 443), ("HTTP", 8080)];
            let (protocol, port) = self.of(&kinds);
            let hosts = [String::new(), String::new(), self.wildcard(), self.wildcard(), self.name()];
            gateways::listener(protocol, port, &self.of(&hosts))
        }));
        let class = if self.one_in(10) { "missing" } else { "rudder" };
        let spec = json!({"gatewayClassName": class, "listeners": listeners});
        gateways::put(cluster, Kind::Gateway, &format!("{namespace}/gateway"), spec);
    }

    fn change_common(&mut self, cluster: &mut Cluster, namespace: &str) {
        match self.0.random_range(0..8) {
            0 => cluster.settings.proxy.shares_hosts ^= true,
            1 => {
                cluster.settings.acme = self.one_in(2).then(Authority::default);
                cluster.settings.is_acme_paused = cluster.settings.acme.is_none() && self.one_in(2);
            }
            2 | 3 => self.put_gateway(cluster, namespace),
            4 => _ = cluster.gateways.set(Kind::Gateway, Key::new(namespace, "gateway"), None),
            5 => {
                let validation =
                    json!({"hostname": "a.test", "caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]});
                let spec = json!({"targetRefs": [{"kind": "Service", "name": "other"}], "validation": validation});
                gateways::put(cluster, Kind::BackendTlsPolicy, &format!("{namespace}/policy"), spec);
            }
            6 => _ = cluster.gateways.set(Kind::BackendTlsPolicy, Key::new(namespace, "policy"), None),
            _ => {
                let answers =
                    (0..10).map(|_| (format!("rudder-acme-{}", acme::digest(&[namespace, &self.name()])), "t.k"));
                let challenges = decode(&json!({"data": Value::from_iter(answers)}));
                cluster.config_maps.insert(Key::new(acme::NAMESPACE, acme::CHALLENGES), challenges);
            }
        }
    }
}

#[test]
fn any_changes_add_up_to_the_plan_of_the_whole_cluster() {
    let mut partial = [0; 3];
    for seed in 0..std::env::var("INGRESS_SEEDS").map_or(21, |seeds| seeds.parse().unwrap()) {
        let mut random = Random(StdRng::seed_from_u64(seed));
        let mut world = World::new(PartSize { min: random.of(&[1, 1, 3]), per_common: 0 });
        world.cluster.settings.proxy.shares_hosts = random.one_in(2);
        world.cluster.settings.acme = random.one_in(2).then(Authority::default);
        for _ in 0..2 {
            random.change_common(&mut world.cluster, "a");
        }
        let mix = usize::try_from(seed % 3).unwrap();
        let routes = [0, 10, 20][mix];
        if routes > 0 {
            NAMESPACES.into_iter().for_each(|namespace| random.put_gateway(&mut world.cluster, namespace));
        }
        for step in 0..60 {
            (0..random.of(&[1, 1, 1, 2, 4])).for_each(|_| random.change(&mut world, routes));
            partial[mix] += usize::from(!world.sync().is_complete);
            world.check(&format!("seed {seed}, step {step}"));
        }
    }
    assert!(partial.iter().all(|count| *count > 60), "{partial:?}");
}

/// It has a host of its own, and the wildcard certificate that all have.
fn site(number: usize, path: &str) -> Value {
    let tls = json!([{"hosts": ["*.x.org"], "secretName": "tls"}]);
    let spec = json!({"rules": [rule(&format!("h{number}.x.org"), path, "web")], "tls": tls});
    gateways::object(&format!("a/{number:04}"), spec)
}

#[test]
fn a_changed_ingress_costs_the_same_beside_any_number_of_others() {
    let [small, large] = [97, 401].map(|count| {
        let mut world = World::new(PartSize::default());
        (0..count).for_each(|number| world.put(&site(number, "/")));
        assert_eq!(world.sync().planned, count);
        world.cluster.record = world.plan.record();
        world.sync();

        world.put(&site(50, "/changed"));
        let changed = world.sync();
        world.put(&site(5000, "/"));
        let added = world.sync();
        world.cluster.record = world.plan.record();
        let recorded = world.sync();
        world.delete(Key::new("a", "0020"));
        let deleted = world.sync();
        world.check(&format!("{count} Ingresses"));
        [changed, added, recorded, deleted]
    });
    assert_eq!(small, large);
    assert_eq!(large.each_ref().map(|work| work.sites_sent), [2, 2, 0, 2]);
    assert_eq!(large.each_ref().map(|work| work.planned), [9, 10, 2, 8], "a part, and the oldest with the wildcard");
}

fn route(hosts: &[String], path: &str) -> Option<Value> {
    let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "web", "port": 80}]});
    Some(json!({"parentRefs": [{"name": "gateway"}], "hostnames": hosts, "rules": [rule]}))
}

#[test]
fn a_changed_route_costs_the_same_beside_any_number_of_others() {
    let [small, large] = [97, 401].map(|count| {
        let mut world = World::new(PartSize::default());
        gateways::gateway(&mut world.cluster, "a/gateway", &[gateways::listener("HTTP", 80, "")]);
        let put = |world: &mut World, number: usize, path: Option<&str>| {
            let spec = path.and_then(|path| route(&[format!("h{number}.x.org")], path));
            world.put_route(Kind::HttpRoute, Key::new("a", format!("{number:04}")), spec);
        };
        (0..count).for_each(|number| put(&mut world, number, Some("/")));
        assert_eq!(world.sync().planned, count);
        world.cluster.record = world.plan.record();
        world.sync();

        let work = [(50, Some("/changed")), (5000, Some("/")), (20, None)].map(|(number, path)| {
            put(&mut world, number, path);
            world.sync()
        });
        world.check(&format!("{count} routes"));
        assert_eq!(world.plan.gateway.listeners().next().unwrap().attached_routes, count);
        work
    });
    assert_eq!(small, large);
    assert_eq!(large.each_ref().map(|work| (work.planned, work.sites_sent)), [(8, 1), (2, 1), (7, 1)]);
}

/// A route for each host, each in a part of its own if it can be.
fn with_routes(listener: &str, hosts: [&str; 2]) -> World {
    let mut world = World::new(PartSize { min: 1, per_common: 0 });
    gateways::gateway(&mut world.cluster, "a/gateway", &[gateways::listener("HTTP", 80, listener)]);
    for host in hosts {
        world.put_route(Kind::HttpRoute, Key::new("a", host), route(&[host.to_owned()], "/"));
    }
    world
}

#[test]
fn one_route_keeps_a_listener_accepted_whose_wildcard_is_taken() {
    let mut world = with_routes("*.x.org", ["a.x.org", "b.y.org"]);
    world.cluster.settings.proxy.shares_hosts = true;
    world.put(&gateways::object("b/wildcard", json!({"rules": [rule("*.x.org", "/", "web")]})));
    world.sync();
    world.check("with a taken wildcard");
    assert_eq!(world.plan.gateway.listeners().next().unwrap().rejected, None);
}

#[test]
fn one_kept_host_keeps_the_shared_ports_open() {
    let mut world = with_routes("", ["a.org", "b.org"]);
    world.cluster.gateways.clear(Kind::GatewayClass);
    world.cluster.record = "a.org a\n".into();
    world.sync();
    world.check("without the class");
    assert!(world.plan.config.frontends.contains_key(&80));
}

#[test]
fn a_limit_of_routes_holds_for_all_parts_together() {
    let mut world = World::new(PartSize { min: 1, per_common: 0 });
    gateways::gateway(&mut world.cluster, "a/gateway", &[gateways::listener("HTTP", 80, "")]);
    let put = |world: &mut World, number: usize| {
        let hosts = Vec::from_iter((0..320).map(|host| format!("{host:0240}.h{number}.org")));
        world.put_route(Kind::HttpRoute, Key::new("a", number.to_string()), route(&hosts, "/"));
        world.sync();
        world.check(&format!("route {number}"));
    };
    (0..3).for_each(|number| put(&mut world, number));
    assert_eq!(world.planner.parts.len(), 3);
    put(&mut world, 3);
    let (_, parents) = &world.plan.gateway.routes[&(Kind::HttpRoute, Key::new("a", "3"))];
    assert_eq!(parents[0].rejected.as_ref().unwrap().reason, "LimitExceeded");
}

#[test]
fn a_limit_holds_for_all_parts_of_a_namespace_together() {
    let with_hosts = |number: usize| {
        let hosts = vec![format!("h{number}.org"); 3000];
        gateways::object(
            &format!("a/{number}"),
            json!({"rules": [rule(&hosts[0], "/", "web")], "tls": [{"hosts": hosts}]}),
        )
    };
    let mut world = World::new(PartSize { min: 1, per_common: 0 });
    (0..3).for_each(|number| world.put(&with_hosts(number)));
    world.put(&gateways::object("b/other", json!({"rules": [rule("other.org", "/", "web")]})));
    world.sync();
    assert_eq!(world.planner.parts.len(), 4);

    world.put(&with_hosts(3));
    world.sync();
    world.check("over the limit");
    assert!(!world.plan.served.contains(&Key::new("a", "3")));

    world.delete(Key::new("a", "0"));
    world.sync();
    world.check("within the limit");
    assert!(world.plan.served.contains(&Key::new("a", "3")));
    world.sync();
    assert_eq!(world.planner.parts.len(), 4);
}
