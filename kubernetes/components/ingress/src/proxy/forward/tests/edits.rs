//! Rewrites, redirects, headers and CORS.

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;

fn rewriting(pattern: &str, to: Template) -> Route {
    let rewrite = PathRewrite::Pattern { pattern: pattern.into(), to };
    route(PathMatch::Pattern(pattern.into()), vec![Filter::RewritePath(rewrite)])
}

fn replacing(from: &str, to: &str) -> Route {
    prefix(from, vec![Filter::RewritePath(PathRewrite::Prefix(to.into()))])
}

#[tokio::test]
async fn paths_are_rewritten() {
    let mut fixture = Fixture::new(vec![
        replacing("/strip", "/"),
        replacing("/old", "/new/"),
        prefix("/full", vec![Filter::RewritePath(PathRewrite::Full("/one".into()))]),
        rewriting("(?i)^/api(/|$)(.*)", vec![literal("/"), Piece::Capture(2)]),
        rewriting("^/find/(.*)", vec![literal("/search?q="), Piece::Capture(1)]),
        rewriting("^/bare", vec![literal("/plain?")]),
    ])
    .await;
    for (target, expected) in [
        ("/strip", "/"),
        ("/strip//a%2Fb?q", "/a%2Fb?q"),
        ("/old", "/new"),
        ("/./old/./a", "/new/a"),
        ("//%6fld%2f", "/new/"),
        ("/full/two?q", "/one?q"),
        ("/API/a%20b%3Fc%25?q", "/a%20b%3Fc%25?q"),
        ("/find/a%26admin=1?q", "/search?q=a%26admin%3D1&q"),
        ("/bare?q", "/plain"),
    ] {
        assert_eq!(fixture.forwarded(target, &[]).await.first, expected);
    }
}

#[tokio::test]
async fn no_path_leaves_a_rewrites_prefix_or_a_redirects_host() {
    let redirecting = |path: &str, start| {
        let location = vec![literal(start), Piece::Capture(1)];
        route(PathMatch::Pattern(format!("(?s)^{path}(.*)")), vec![Filter::RedirectTo { status: 302, location }])
    };
    let mut fixture = Fixture::new(vec![
        rewriting("(?s)^/a(.*)", vec![literal("/safe/"), Piece::Capture(1)]),
        replacing("/b", "/safe/"),
        redirecting("/c", "https://b.test"),
        redirecting("/d", "/"),
    ])
    .await;
    let parts = ["/", ".", "..", "%2e", "%2f", "%5c", "\\", "%3f", "%23", "%0d%0a", "%25", "%20", ";", "@", "x", ":"];
    let random = &mut StdRng::seed_from_u64(1);
    let mut served = 0;
    for start in ["/a", "/b/", "/c", "/d"].repeat(100) {
        let path: String =
            [start].into_iter().chain((0..random.random_range(1..4)).map(|_| *parts.choose(random).unwrap())).collect();
        let response = fixture.get(&path, &[]).await;
        let result = match &*response.first {
            "400" => continue,
            "302" => response.header("location"),
            _ => fixture.web.try_recv().unwrap().first,
        };
        let is_right = match start {
            "/c" => result.starts_with("https://b.test/"),
            "/d" => result.starts_with('/') && !result[1..].starts_with(['/', '\\']),
            _ => result.starts_with("/safe/") && crate::path::canonical(&result).is_ok(),
        };
        assert!(is_right && !result.contains(['?', '#', ' ']), "{path} became {result}");
        served += 1;
    }
    assert!(served > 200);
    assert_eq!(fixture.get("/a..", &[]).await.first, "400");
}

#[tokio::test]
async fn a_redirect_takes_what_it_does_not_name_from_the_request_and_the_listener() {
    let redirect = |path, scheme: Option<&str>, port| {
        let scheme = scheme.map(Into::into);
        let rewrite = Some(PathRewrite::Prefix("/to".into()));
        prefix(path, vec![Filter::Redirect(Redirect { status: 307, scheme, host: None, port, path: rewrite })])
    };
    let mut fixture = Fixture::new(vec![
        redirect("/a", None, None),
        redirect("/b", None, Some(80)),
        redirect("/c", Some("https"), None),
        redirect("/d", Some("https"), Some(8443)),
    ])
    .await;
    for (path, start) in
        [("a", "http://a.test:8080"), ("b", "http://a.test"), ("c", "https://a.test"), ("d", "https://a.test:8443")]
    {
        let response = fixture.get(&format!("/{path}/x?q"), &[("host", "a.test:1")]).await;
        assert_eq!((&*response.first, response.header("location")), ("307", format!("{start}/to/x?q")));
    }
    fixture.trust_loopback();
    assert_eq!(fixture.get("/a", &[("x-forwarded-proto", "https")]).await.header("location"), "https://a.test/to");
}

#[tokio::test]
async fn headers_are_changed_but_never_the_framing() {
    let pair = |name: &str, piece| (name.to_owned(), vec![piece]);
    let changes = HeaderChanges {
        skips_errors: false,
        set: vec![pair("X-Set", literal("new")), pair("Content-Length", literal("1")), pair("x-method", Piece::Method)],
        add: vec![pair("x-add", literal("2")), pair("transfer-encoding", literal("chunked"))],
        remove: vec!["X-Gone".into(), "host".into()],
    };
    let cookie = |attribute: &str, from: &str, to: &str| Filter::RewriteCookie {
        attribute: attribute.into(),
        from: from.into(),
        to: to.into(),
    };
    let mut fixture = Fixture::new(vec![
        prefix(
            "/own",
            vec![Filter::ResponseHeaders(changes.clone()), Filter::Respond { status: 418, body: "tea".into() }],
        ),
        prefix(
            "",
            vec![
                Filter::RequestHeaders(changes.clone()),
                Filter::ResponseHeaders(changes),
                Filter::RewriteHost(vec![literal("inner")]),
                Filter::RewriteLocation {
                    from: vec![literal("http://inner/")],
                    to: vec![literal("https://"), Piece::Host, literal("/app/")],
                },
                cookie("Domain", "inner", "a.test"),
                cookie("Path", "/", "/app/"),
            ],
        ),
    ])
    .await;
    let headers = [
        [("x-set", "old"), ("x_set", "old"), ("x-add", "1"), ("x-gone", "1"), ("web-set-x-gone", "1")].as_slice(),
        &[("web-set-location", "http://inner/in"), ("web-set-set-cookie", "path=/; path=/x; Domain=.Inner")],
    ];
    let response = fixture.send("POST /", &headers.concat(), "data").await;
    let request = fixture.web.try_recv().unwrap();
    let names = ["x-set", "x_set", "x-add", "x-gone", "x-method", "host", "x-forwarded-host", "x-forwarded-port"];
    assert_eq!(names.map(|name| request.header(name)), ["new", "", "1|2", "", "POST", "inner", "a.test", "8080"]);
    let expected = ["new", "", "https://a.test/app/in", "path=/; path=/app/x; Domain=a.test"];
    assert_eq!(["x-set", "x-gone", "location", "set-cookie"].map(|name| response.header(name)), expected);
    let own = fixture.get("/own", &[]).await;
    assert_eq!([&request.body, &response.body, &own.body, &own.header("x-set")], ["data", "web", "tea", "new"]);
}

#[tokio::test]
async fn cors_follows_gateway_api_or_nginx() {
    let any = || vec!["*".to_owned()];
    let origins = vec![TextMatch::Exact("https://good".into())];
    let cors =
        Cors { origins, methods: any(), headers: any(), allows_credentials: true, max_age: 5, ..Cors::default() };
    let nginx = Cors { allows_any_origin: true, is_like_nginx: true, ..cors.clone() };
    let fixture = Fixture::new(vec![
        prefix("/nginx", vec![Filter::Cors(nginx.into())]),
        prefix("", vec![Filter::Cors(cors.into())]),
    ])
    .await;
    let asking = |origin| vec![("origin", origin), ("access-control-request-method", "PUT")];
    for (line, headers, expected) in [
        ("OPTIONS /", asking("https://good"), "204 https://good true PUT  Origin"),
        ("OPTIONS /", asking("https://bad"), "204     Origin"),
        ("OPTIONS /", vec![("origin", "https://good")], "200 https://good true   Origin"),
        ("GET /", asking("https://bad"), "200     Origin"),
        ("OPTIONS /nginx", vec![], "204 * true * * "),
        ("GET /nginx", asking("https://bad"), "200 * true * * "),
    ] {
        let response = fixture.send(line, &headers, "").await;
        let allowed = ["origin", "credentials", "methods", "headers"]
            .map(|name| response.header(&format!("access-control-allow-{name}")));
        assert_eq!(format!("{} {} {}", response.first, allowed.join(" "), response.header("vary")), expected, "{line}");
    }
}
