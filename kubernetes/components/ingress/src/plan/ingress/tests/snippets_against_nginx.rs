//! Generated snippets and requests go to the proxy and to nginx, which has the snippets where ingress-nginx puts them.
//! `RUDDER_TEST_NGINX_HOSTS` sets the number of hosts.

use std::env;

use super::{against_nginx::Nginx, *};

const PATHS: &str = "/ / /a /a/ /ab /a/b /a/b/ /b /b/c";
const PATTERNS: &str = r"^/a ^/a$ ^/a/(.+) ^/(a|b)/(\w+) /b$ ^/A ^/(?!a)(\w+) \.js$ ^/(\w+)/$ /(c)";
const NEW_PATHS: &str = "/ /a /a/b/ /b/$1 /b/c /c$uri /a?from=$1 /ab? /c/$2? /x.js?a=1";
const URLS: &str = "https://other.test/$1 $scheme://$host/new$request_uri https://other.test/?a=$1 /new/$2?";
const CONDITIONS: [&str; 9] = [
    "($request_method = POST)",
    "( $request_method != 'GET' )",
    "($arg_q)",
    "($args ~ ^from=(\\w+))",
    "($uri ~* \"^/a/(b)\")",
    "($uri !~ ^/a)",
    "($request_uri ~ ^/b/(\\w+))",
    "($http_user_agent !~* bot)",
    "($cookie_beta = \"\")",
];
const CLIENTS: &str = "all all 127.0.0.1 127.0.0.0/8 192.0.2.0/24 ::1";
const SEGMENTS: &str = "a a a A ab b b c x.js %61";

fn step(random: &mut Random) -> String {
    let pattern = random.word(PATTERNS);
    match random.below(12) {
        0..6 => format!("rewrite {pattern} {} {};", random.word(NEW_PATHS), random.word("  last break")),
        6 => format!("rewrite '{pattern}' {} {};", random.word(URLS), random.word("redirect permanent")),
        7 => format!("rewrite {pattern} https://other.test/$1 {};", random.word(" last")),
        8 => format!("if {} {{ return {}; }}", CONDITIONS[random.below(CONDITIONS.len())], reply(random)),
        9 => format!(
            "if {} {{ rewrite {pattern} {}; }}",
            CONDITIONS[random.below(CONDITIONS.len())],
            random.word(NEW_PATHS)
        ),
        10 => format!("if {} {{ break; }}", CONDITIONS[random.below(CONDITIONS.len())]),
        _ => format!("add_header X-Added {} {};", random.below(100), random.word(" always")),
    }
}

fn reply(random: &mut Random) -> String {
    match random.below(3) {
        0 => random.word("403 410 204 https://other.test/").into(),
        _ => format!("{} {}", random.word("301 302 307 308"), random.word(URLS)),
    }
}

/// Returns the directives of a block, apart from locations.
fn directives(random: &mut Random) -> String {
    let mut all = Vec::from_iter((0..random.below(4)).map(|_| step(random)));
    if random.below(4) == 0 {
        all.extend((0..=random.below(3)).map(|_| format!("{} {};", random.word("allow deny"), random.word(CLIENTS))));
    }
    all.join("\n")
}

/// `taken` has the exact and the prefix locations so far, since nginx refuses two equal ones.
fn locations(random: &mut Random, modifiers: &'static str, taken: &mut BTreeSet<(bool, String)>) -> String {
    let mut text = String::new();
    for _ in 0..random.below(6) {
        let modifier = random.word(modifiers);
        let is_pattern = modifier.starts_with('~');
        let path = random.word(if is_pattern { PATTERNS } else { PATHS });
        let body = match random.below(3) {
            0 => format!("return {};", reply(random)),
            1 => format!("return 302 /location/{};", random.below(1000)),
            _ => directives(random),
        };
        if is_pattern || taken.insert((modifier == "=", path.into())) {
            text += &format!("\nlocation {modifier} {path} {{ {body} }}");
        }
    }
    text
}

#[derive(Debug)]
struct Rule {
    path: &'static str,
    type_: &'static str,
    service: String,
    target: &'static str,
    denied: &'static str,
    snippet: String,
}

#[derive(Debug)]
struct Server {
    host: String,
    has_patterns: bool,
    /// In ingress-nginx's order.
    rules: Vec<Rule>,
    snippet: String,
}

impl Rule {
    /// Returns the locations that ingress-nginx writes, each with whether it is exact.
    fn locations(&self, has_patterns: bool) -> Vec<(bool, String)> {
        if self.type_ == "Prefix" && self.path != "/" && !has_patterns {
            vec![(false, format!("{}/", self.path.trim_end_matches('/'))), (true, self.path.into())]
        } else {
            vec![(self.type_ == "Exact", self.path.into())]
        }
    }
}

impl Server {
    fn new(host: String, random: &mut Random) -> Self {
        let has_patterns = random.below(4) == 0;
        let has_nested = random.below(4) == 0;
        let mut rules = Vec::<Rule>::new();
        for index in 0..=random.below(4) {
            let mut rule = Rule {
                path: random.word(PATHS),
                type_: random.word("Exact Prefix Prefix ImplementationSpecific"),
                service: format!("s{index}"),
                target: if has_patterns { random.word("  /target") } else { "" },
                denied: random.word("     127.0.0.1 192.0.2.1"),
                snippet: if random.below(2) == 0 { directives(random) } else { String::new() },
            };
            // nginx refuses a location inside an exact one, or with a prefix outside its parent's.
            if has_nested && rule.path == "/" && rule.type_ != "Exact" {
                rule.snippet += &locations(random, if has_patterns { "~ ~*" } else { " = ^~ ~" }, &mut BTreeSet::new());
            }
            if rules.iter().all(|other| other.path.trim_end_matches('/') != rule.path.trim_end_matches('/')) {
                rules.push(rule);
            }
        }
        rules.sort_by_key(|rule| std::cmp::Reverse((rule.path.len(), rule.path)));
        let mut taken = BTreeSet::new();
        if !has_patterns {
            taken.extend(rules.iter().flat_map(|rule| rule.locations(false)).chain([(false, "/".to_owned())]));
        }
        let mut snippet = if random.below(2) == 0 { directives(random) } else { String::new() };
        // Unlike nginx, the proxy tries the host's patterns before the locations of a path's snippet.
        snippet += &locations(random, if has_nested { " = ^~" } else { " = ^~ ~ ~*" }, &mut taken);
        Self { host, has_patterns, rules, snippet }
    }

    fn ingresses(&self) -> impl Iterator<Item = Value> {
        self.rules.iter().enumerate().map(|(index, rule)| {
            let annotations = [
                format!("server-snippet={}", if index == 0 { &self.snippet } else { "" }),
                format!("configuration-snippet={}", rule.snippet),
                format!("use-regex={}", self.has_patterns),
                format!("rewrite-target={}", rule.target),
                format!("denylist-source-range={}", rule.denied),
            ];
            let text = format!("{} {} {} {}", self.host, rule.path, rule.type_, rule.service);
            let mut ingress = chart(&[&text], &annotations.each_ref().map(String::as_str));
            // One namespace could not have the paths of thousands of hosts.
            ingress["metadata"]["namespace"] = self.host.replace('.', "-").into();
            ingress
        })
    }

    fn config(&self, address: SocketAddr, services: &BTreeMap<String, SocketAddr>) -> String {
        let Self { host, snippet, .. } = self;
        let mut text = format!("server {{ listen {address}; server_name {host}; error_log stderr emerg;\n{snippet}\n");
        let mut location = |(is_exact, path): (bool, String), body: &str| {
            let modifier = match (self.has_patterns, is_exact) {
                (true, _) => "~* ^",
                (false, true) => "= ",
                (false, false) => "",
            };
            text += &format!("location {modifier}{path} {{ {body} }}\n");
        };
        for rule in &self.rules {
            let denial = if rule.denied.is_empty() { String::new() } else { format!("deny {};", rule.denied) };
            let rewrite = match rule.target {
                "" => String::new(),
                target => format!("rewrite \"(?i){}\" {target} break;", rule.path),
            };
            let body = format!("{denial} {}\n{rewrite} proxy_pass http://{};", rule.snippet, services[&rule.service]);
            rule.locations(self.has_patterns).into_iter().for_each(|it| location(it, &body));
        }
        if !self.rules.iter().any(|rule| rule.path == "/" && rule.type_ != "Exact") {
            location((false, "/".into()), "return 404;");
        }
        text + "}\n"
    }
}

/// The two escape a path in different ways, which backends do not tell apart.
fn observed(answer: &Answer) -> String {
    let outcome = answer.outcome();
    let outcome = percent_encoding::percent_decode_str(&outcome).decode_utf8_lossy();
    // After `$request_uri`, nginx appends the query with a second question mark.
    let outcome = match outcome.split_once('?') {
        Some((path, query)) => format!("{path}?{}", query.replace('?', "&")),
        None => outcome.into_owned(),
    };
    // The proxy adds no header to the responses that come from no block: no route, a missing slash, or a cycle.
    let is_of_block = !["301 /", "404", "500"].iter().any(|start| outcome.starts_with(start));
    format!("{outcome} {}", if is_of_block { answer.header("x-added") } else { "" })
}

#[tokio::test]
async fn snippets_do_what_they_do_in_nginx() {
    let count = env::var("RUDDER_TEST_NGINX_HOSTS").map_or(150, |count| count.parse().unwrap());
    let random = &mut Random(82);
    let servers = Vec::from_iter((0..count).map(|index| Server::new(format!("h{index}.test"), random)));
    let proxy = Running::new(&Vec::from_iter(servers.iter().flat_map(Server::ingresses))).await;
    let nginx = Nginx::start(|address| servers.iter().map(|it| it.config(address, &proxy.services)).collect());

    let mut differences = Vec::new();
    let mut kinds = BTreeSet::new();
    for server in &servers {
        for _ in 0..20 {
            let path: String = (0..random.below(4)).flat_map(|_| ["/", random.word(SEGMENTS)]).collect();
            let slash = if path.is_empty() { "/" } else { random.word("  /") };
            let query = random.word("   ?q=1 ?q=0 ?from=b");
            let request = format!("{} {}{path}{slash}{query}", random.word("GET GET POST"), server.host);
            let headers = [["User-Agent: Bot/1", "User-Agent: browser", "Cookie: beta=1"][random.below(3)]];
            let expected = observed(&ask(TcpStream::connect(nginx.address).await.unwrap(), &request, &headers).await);
            let found = observed(&proxy.ask(&request, &headers).await);
            kinds.insert(expected.split(' ').next().unwrap().to_owned());
            if found != expected {
                let config = server.config(nginx.address, &proxy.services);
                differences.push(format!("{request} {headers:?}: {found}, but nginx {expected}, with\n{config}"));
            }
        }
    }
    differences.sort_by_key(String::len);
    let smallest = differences[..differences.len().min(6)].join("\n");
    assert!(differences.is_empty(), "{} differ:\n{smallest}", differences.len());
    for kind in ["s0", "s2", "204", "301", "302", "308", "403", "404", "410", "500"] {
        assert!(kinds.contains(kind), "{kind} is not among {kinds:?}");
    }
}
