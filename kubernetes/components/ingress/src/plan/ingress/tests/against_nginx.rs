//! Generated rules and requests go to the proxy and to nginx, whose locations are written as ingress-nginx writes them.
//! `RUDDER_TEST_NGINX_HOSTS` sets the number of hosts.

use std::{
    env, fs,
    os::fd::OwnedFd,
    process::{Child, Command},
};

use super::*;

const LITERALS: &str = "/ /a /a/ /ab /a/b /a/b/ /A/c /api /api/v1 /api/v1/ /a.b /b /b/a-b";
const PATTERNS: &str =
    r"/a(/|$)(.*) /(.*) /api/v[0-9]+/(\w+) /(a|b)/(b)? /a/?(.*) /b$ /(?!api)(\w+)/b /.*\.js /a{2,}(.*) /x|/b/a";
const TARGETS: &str = "/ /$1 /$2 /new/$1/x /new?from=$1 /new/$2? https://other.test/$1";
const SEGMENTS: &str = "a a a A ab aa b b B c api API v1 v22 a.b axb a-b x.js %61 a%2Fb a%20b  ";

#[derive(Debug)]
struct Rule {
    path: &'static str,
    type_: &'static str,
    service: String,
    uses_regex: bool,
    target: Option<&'static str>,
}

impl Rule {
    fn rewrite(&self) -> Option<&str> {
        self.target.filter(|target| *target != self.path)
    }

    fn is_pattern(&self) -> bool {
        self.uses_regex || self.rewrite().is_some()
    }

    fn ingress(&self, host: &str) -> Value {
        let target = format!("rewrite-target={}", self.target.unwrap_or_default());
        let rule = format!("{host} {} {} {}", self.path, self.type_, self.service);
        chart(&[&rule], &[&target, &format!("use-regex={}", self.uses_regex)])
    }
}

fn rules(random: &mut Random) -> Vec<Rule> {
    let mut rules = Vec::<Rule>::new();
    let has_patterns = random.below(2) == 0;
    for index in 0..1 + random.below(7) {
        let is_pattern = has_patterns && random.below(2) == 0;
        let rule = Rule {
            path: random.word(if is_pattern { PATTERNS } else { LITERALS }),
            type_: random.word("Exact Prefix Prefix ImplementationSpecific"),
            service: format!("s{index}"),
            uses_regex: has_patterns && random.below(2) == 0,
            target: (has_patterns && random.below(3) == 0).then(|| random.word(TARGETS)),
        };
        // nginx refuses two equal locations, and with patterns their order is an accident of age.
        let is_twin = |other: &Rule| {
            other.path.trim_end_matches('/') == rule.path.trim_end_matches('/')
                && (has_patterns || (other.type_ == "Exact") == (rule.type_ == "Exact"))
        };
        if !rules.iter().any(is_twin) {
            rules.push(rule);
        }
    }
    rules
}

fn server(host: &str, rules: &[Rule], address: SocketAddr, services: &BTreeMap<String, SocketAddr>) -> String {
    let has_patterns = rules.iter().any(Rule::is_pattern);
    let mut sorted = Vec::from_iter(rules);
    sorted.sort_by_key(|rule| std::cmp::Reverse((rule.path.len(), rule.path)));
    let mut text = format!("server {{ listen {address}; server_name {host};\n");
    let mut location = |path: &str, is_exact, body: &str| {
        let modifier = if has_patterns {
            "~* \"^"
        } else if is_exact {
            "= \""
        } else {
            "\""
        };
        text += &format!("location {modifier}{path}\" {{ {body} }}\n");
    };
    for rule in sorted {
        let rewrite = rule.rewrite().map(|target| format!("rewrite \"(?i){}\" {target} break;", rule.path));
        // A rule that the proxy does not serve has no Service, and no request may match it.
        let pass = services.get(&rule.service).map_or("return 500;".into(), |to| format!("proxy_pass http://{to};"));
        let body = rewrite.unwrap_or_default() + &pass;
        if rule.type_ == "Prefix" && rule.path != "/" && !rule.is_pattern() {
            location(&format!("{}/", rule.path.trim_end_matches('/')), false, &body);
            if !rules.iter().any(|other| other.type_ == "Exact" && other.path == rule.path) {
                location(rule.path, true, &body);
            }
        } else {
            location(rule.path, rule.type_ == "Exact", &body);
        }
    }
    if !rules.iter().any(|rule| rule.path == "/" && rule.type_ != "Exact") {
        location("/", false, "return 404;");
    }
    text + "}\n"
}

pub struct Nginx {
    pub address: SocketAddr,
    process: Child,
    _directory: tempfile::TempDir,
}

impl Nginx {
    /// nginx inherits the listening socket as descriptor 0, so requests wait in its queue until it has started.
    pub fn start(servers: impl FnOnce(SocketAddr) -> String) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let servers = servers(address);
        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
        let http = format!(
            "access_log off; absolute_redirect off; server_names_hash_max_size 65536; {}\n{servers}",
            temporary.concat()
        );
        let config = format!("daemon off; pid pid; events {{}} http {{ {http} }}");
        fs::write(directory.path().join("nginx.conf"), config).unwrap();
        let cache = env::var("XDG_CACHE_HOME").unwrap_or_else(|_| env::var("HOME").unwrap() + "/.cache");
        let path = format!("{cache}/pintle/nginx:{}:/usr/sbin", env::var("PATH").unwrap());
        listener.set_nonblocking(true).unwrap();
        let mut command = Command::new("nginx");
        command.env("PATH", path).env("NGINX", "0;").stdin(OwnedFd::from(listener));
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory.path());
        let process = command.spawn().expect("nginx is missing: run script/setup --test");
        Self { address, process, _directory: directory }
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // SAFETY: the call takes no pointer. Unlike SIGKILL, SIGTERM also ends the worker process.
        unsafe { libc::kill(self.process.id().cast_signed(), libc::SIGTERM) };
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn paths_and_rewrites_are_those_of_nginx() {
    let count = env::var("RUDDER_TEST_NGINX_HOSTS").map_or(80, |count| count.parse().unwrap());
    let mut random = Random(53);
    let hosts = Vec::from_iter((0..count).map(|index| (format!("h{index}.test"), rules(&mut random))));
    let ingresses = hosts.iter().flat_map(|(host, rules)| rules.iter().map(|rule| rule.ingress(host)));
    let proxy = Running::new(&Vec::from_iter(ingresses)).await;
    let nginx = Nginx::start(|address| {
        hosts.iter().map(|(host, rules)| server(host, rules, address, &proxy.services)).collect()
    });

    // The two escape a rewritten path in different ways, which backends do not tell apart. The proxy never lets a
    // capture put a second slash at the start, where it could be read as a host.
    let decoded = |answer: Answer| {
        percent_encoding::percent_decode_str(&answer.outcome()).decode_utf8_lossy().replace(" //", " /")
    };
    let mut differences = Vec::new();
    let mut kinds = BTreeSet::new();
    for (host, rules) in &hosts {
        for _ in 0..25 {
            let start = if random.below(2) == 0 { random.word(LITERALS).trim_end_matches('/') } else { "" };
            let more = random.below(3).max(usize::from(start.is_empty()));
            let rest: String = (0..more).flat_map(|_| ["/", random.word(SEGMENTS)]).collect();
            let request = format!("{host}{start}{rest}{}", random.word("  ?q=1"));
            let expected = decoded(ask(TcpStream::connect(nginx.address).await.unwrap(), &request, &[]).await);
            let found = decoded(proxy.ask(&request, &[]).await);
            kinds.insert(expected.split(' ').next().unwrap().to_owned());
            if found != expected {
                differences.push(format!("{request}: {found}, but nginx {expected}, with {rules:?}"));
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences[..differences.len().min(8)].join("\n")
    );
    assert!(["s0", "s3", "301", "302", "404"].iter().all(|kind| kinds.contains(*kind)), "{kinds:?}");
}
