//! Checks that the changes add up to the plan of the whole cluster, and that each plans only a few Ingresses.

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::*;
use crate::{
    certificate,
    config::{Changes, Config, Kept, Update},
    plan::{
        acme::{self, Authority},
        fixture::{Cluster, decode, tls_secret},
        gateway::{Kind, tests as gateways},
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

    fn sync(&mut self) -> Work {
        self.planner.set_record(&self.cluster.record);
        let input = self.cluster.input();
        let draft = self.planner.draft_changes(&input, &self.ingresses);
        let draft = draft.unwrap_or_else(|| self.planner.draft_all(&input, &self.ingresses));
        let (mut change, _) = self.planner.commit(draft);

        let config = change.written.config.clone();
        let update = change.update(&mut self.config);
        change.written.config = config;
        let planned = change.written.served.len();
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
        self.plan.apply(change);
        assert_eq!(differences.owners, owners != self.plan.owners);
        assert!(differences.certificates || presented == certificates(&self.plan));
        assert_eq!(differences.orders, orders != self.plan.acme.wanted);
        assert_eq!(differences.problems, problems != self.plan.problems);
        assert_eq!(differences.served, &served ^ &self.plan.served);
    }

    fn check(&self, context: &str) {
        let (part, whole) = record_plan(&self.cluster.input(), self.ingresses.values().cloned().collect());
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
            let routes = Vec::from_iter(plan.gateway.routes.iter().map(|(_, parents)| parents));
            let listeners = plan.gateway.gateways.iter().flat_map(|it| &it.parents).flat_map(|it| &it.listeners);
            (routes, Vec::from_iter(listeners.map(|listener| &listener.rejected)))
        });
        assert!(followed == expected, "{context}");
        let lookups = self.planner.readers.keys().filter(|read| !matches!(read, Read::Ingress(_) | Read::Host(_)));
        assert_eq!(HashSet::from_iter(lookups.cloned()), part.reads, "{context}");
    }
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

    fn change(&mut self, world: &mut World) {
        let namespace = self.of(&NAMESPACES);
        let other = Key::new(namespace, "other");
        let cluster = &mut world.cluster;
        match self.0.random_range(0..30) {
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

    fn change_common(&mut self, cluster: &mut Cluster, namespace: &str) {
        let gateway = format!("{namespace}/gateway");
        match self.0.random_range(0..6) {
            0 => cluster.settings.proxy.shares_hosts ^= true,
            1 => {
                cluster.settings.acme = self.one_in(2).then(Authority::default);
                cluster.settings.is_acme_paused = cluster.settings.acme.is_none() && self.one_in(2);
            }
            2 => {
                let (protocol, port) = self.of(&[("HTTP", 80), ("HTTPS", 443)]);
                let hosts = [String::new(), self.wildcard(), self.name()];
                gateways::gateway(cluster, &gateway, &[gateways::listener(protocol, port, &self.of(&hosts))]);
            }
            3 => {
                let name = self.name();
                let hosts: &[&str] = if self.one_in(2) { &[name.as_str()] } else { &[] };
                gateways::route(cluster, &format!("{namespace}/route"), &gateway, hosts);
            }
            4 => _ = cluster.gateways.set(Kind::Gateway, Key::new(namespace, "gateway"), None),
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
    let mut partial = 0;
    for seed in 0..std::env::var("INGRESS_SEEDS").map_or(20, |seeds| seeds.parse().unwrap()) {
        let mut random = Random(StdRng::seed_from_u64(seed));
        let mut world = World::new(PartSize { min: random.of(&[1, 1, 3]), per_common: 0 });
        world.cluster.settings.proxy.shares_hosts = random.one_in(2);
        world.cluster.settings.acme = random.one_in(2).then(Authority::default);
        for _ in 0..2 {
            random.change_common(&mut world.cluster, "a");
        }
        for step in 0..60 {
            (0..random.of(&[1, 1, 1, 2, 4])).for_each(|_| random.change(&mut world));
            partial += usize::from(!world.sync().is_complete);
            world.check(&format!("seed {seed}, step {step}"));
        }
    }
    assert!(partial > 200, "{partial}");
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
