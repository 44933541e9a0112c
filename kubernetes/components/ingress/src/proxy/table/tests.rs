use http::Request;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;
use crate::config::{Condition, PathMatch, SiteKey, Source, TextMatch};

fn route(rule: impl ToString, path: PathMatch) -> config::Route {
    config::Route { source: Source { rule: rule.to_string(), ..Source::default() }, path, ..config::Route::default() }
}

fn site(routes: Vec<config::Route>) -> config::Site {
    config::Site { routes, ..config::Site::default() }
}

fn updated(table: &Table, sites: Vec<(&str, config::Site)>) -> Table {
    let sites = sites.into_iter().map(|(host, site)| (SiteKey { port: 80, host: host.into() }, Some(site)));
    table.updated(&mut Update { sites: sites.collect(), ..Update::default() })
}

fn find(table: &Table, host: &str, request: http::request::Builder) -> Result<Option<String>, TooCostly> {
    let head = request.body(()).unwrap().into_parts().0;
    let route = table.site(80, host).map_or(Ok(None), |site| table.route(site, head.uri.path().as_bytes(), &head))?;
    Ok(route.map(|route| route.config.source.rule.clone()))
}

#[test]
fn a_host_selects_the_most_specific_site_and_then_its_fallbacks() {
    let only = |name: &str, path: &str| site(vec![route(name, PathMatch::Prefix(path.into()))]);
    let falling = |site, host: &str| config::Site { fallback: Some(host.into()), ..site };
    let sites = vec![
        ("a.test", falling(only("exact", "/a"), "*.test")),
        ("*.b.test", only("shallow", "")),
        ("*.test", config::Site { is_deep_wildcard: true, ..only("deep", "") }),
        ("cycle", falling(only("cycle", "/a"), "cycle")),
        (ANY_HOST, only("any", "")),
    ];
    let table = updated(&Table::default(), sites);
    for (host, path, expected) in [
        ("A.Test.", "/a", Some("exact")),
        ("a.test", "/b", Some("deep")),
        ("x.b.test", "/", Some("shallow")),
        ("y.x.b.test", "/", Some("deep")),
        ("test", "/", Some("any")),
        (".b.test", "/", Some("any")),
        ("cycle", "/b", None),
    ] {
        assert_eq!(find(&table, host, Request::get(path)).unwrap().as_deref(), expected, "{host}{path}");
    }
    assert!(table.site(443, "a.test").is_none());
    assert!(table.updated(&mut Update { is_complete: true, ..Update::default() }).site(80, "a.test").is_none());
}

#[test]
fn the_index_finds_the_first_route_that_matches() {
    let random = &mut StdRng::seed_from_u64(1);
    let path = |random: &mut StdRng| -> String {
        (0..random.random_range(1..5)).map(|_| *["/a", "/b", "/ab", "/"].choose(random).unwrap()).collect()
    };
    for _ in 0..30 {
        let routes = (0..60).map(|number| {
            let path = match (random.random_range(0..20), path(random)) {
                (0, path) => PathMatch::Start(path.into()),
                (1, path) => PathMatch::Pattern(format!("{path}$")),
                (2..10, path) => PathMatch::Exact(path.into()),
                (_, path) => PathMatch::Prefix(path.trim_end_matches('/').into()),
            };
            let conditions = random.random_bool(0.5).then(|| Condition::Method("PUT".into())).into_iter().collect();
            config::Route { conditions, ..route(number, path) }
        });
        let table = updated(&Table::default(), vec![(ANY_HOST, site(routes.collect()))]);
        for _ in 0..100 {
            let path = path(random);
            let head = Request::get(&path).body(()).unwrap().into_parts().0;
            let mut all = table.site(80, "").unwrap().routes.all().iter();
            let first = all.find(|route| route.matches(path.as_bytes(), &head).unwrap());
            assert_eq!(
                find(&table, "", Request::get(&path)),
                Ok(first.map(|it| it.config.source.rule.clone())),
                "{path}"
            );
        }
    }
}

#[test]
fn conditions_read_headers_queries_and_cookies() {
    let exact = |text: &str| TextMatch::Exact(text.into());
    let conditions = [
        Condition::Header("Color".into(), exact("red,blue")),
        Condition::Query("animal".into(), exact("blue whale")),
        Condition::Cookie("canary".into(), exact("always")),
        Condition::Header("long".into(), TextMatch::Pattern("^(?!a)".into())),
    ];
    let routes = conditions
        .into_iter()
        .enumerate()
        .map(|(number, it)| config::Route { conditions: vec![it], ..route(number, PathMatch::Any) });
    let table =
        updated(&Table::default(), vec![(ANY_HOST, site(routes.chain([route("open", PathMatch::Any)]).collect()))]);
    for (request, expected) in [
        (Request::get("/").header("color", "red").header("color", "blue"), "0"),
        (Request::get("/?x&animal=blue%20whale&animal=dog"), "1"),
        (Request::get("/?animal=dog&animal=blue+whale&Animal=blue+whale"), "open"),
        (Request::get("/").header("cookie", "canary2=never; canary=always"), "2"),
        (Request::get("/").header("cookie", "no_canary=always"), "open"),
    ] {
        assert_eq!(find(&table, "", request).unwrap().unwrap(), expected);
    }
    assert_eq!(find(&table, "", Request::get("/").header("long", "b".repeat(9000))), Err(TooCostly));
}

#[test]
fn an_update_compiles_only_the_routes_that_have_changed() {
    let routes =
        |last: &str| site(vec![route(1, PathMatch::Pattern("^/a".into())), route(2, PathMatch::Exact(last.into()))]);
    let old = updated(&Table::default(), vec![("a", routes("/b")), ("b", routes("/b"))]);
    let new = updated(&old, vec![("a", routes("/c"))]);
    let [before, after] = [&old, &new].map(|table| table.site(80, "a").unwrap().routes.all());
    assert!(Arc::ptr_eq(&before[0], &after[0]) && !Arc::ptr_eq(&before[1], &after[1]));
    assert!(Arc::ptr_eq(old.site(80, "b").unwrap(), new.site(80, "b").unwrap()));
}

#[test]
fn targets_get_their_shares_of_few_requests() {
    let targets =
        [70, 0, 30].map(|weight| config::Target { backend: Some(weight.to_string()), weight, filters: Vec::new() });
    let route = Route::new(config::Route { targets: targets.into(), ..config::Route::default() }, &Shared::default());
    let chosen: Vec<_> = (0..100).map(|_| route.targets.next().unwrap().backend.clone().unwrap()).collect();
    let count = |name: &str| chosen.iter().filter(|chosen| *chosen == name).count();
    assert!(count("0") == 0 && count("70").abs_diff(70) <= 3, "{chosen:?}");
}

#[test]
fn many_patterns_that_backtrack_share_one_allowance() {
    let slow = |number| route(number, PathMatch::Pattern(r"^/(a|a(?=a)|aa)+\1b$".into()));
    let found = |count: usize| {
        let routes = (0..count).map(|number| slow(number.to_string())).chain([route("open", PathMatch::Any)]);
        let table = updated(&Table::default(), vec![(ANY_HOST, site(routes.collect()))]);
        find(&table, "", Request::get("/aaaaaaacb"))
    };
    assert_eq!([found(1), found(20_000)], [Ok(Some("open".into())), Err(TooCostly)]);
}
