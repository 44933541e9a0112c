//! Edge cases of annotations, with the results that ingress-nginx's end-to-end tests expect.

use super::*;

async fn serving(annotations: &[&str]) -> Running {
    Running::new(&[chart(&["a / Prefix"], annotations)]).await
}

async fn with_canary(main: &[&str], canary: &[&str]) -> Running {
    let canary = [&["canary=true", "canary-by-header=Try"], canary].concat();
    Running::new(&[chart(&["a / Prefix"], main), chart(&["a / Prefix next"], &canary)]).await
}

#[tokio::test]
async fn an_invalid_origin_is_skipped_and_an_empty_list_allows_none() {
    // ingress-nginx differs: its empty list allows all.
    for (list, allowed) in [("b.test, https://b.test", "https://b.test"), ("b.test", ""), (" ", "")] {
        let proxy = serving(&["enable-cors=true", &format!("cors-allow-origin={list}")]).await;
        assert_eq!(proxy.ask("a/", &["Origin: https://b.test"]).await.header("access-control-allow-origin"), allowed);
    }
}

#[tokio::test]
async fn a_stranger_is_sent_to_sign_in_if_a_password_would_do_too() {
    let login = ["auth-url=http://auth.tools.svc/verify", "auth-signin=http://$host/start"];
    let proxy = serving(&[&login[..], &["satisfy=any", "auth-type=basic", "auth-secret=users"]].concat()).await;
    assert_eq!(proxy.ask("a/?b=c", &[]).await.outcome(), "302 http://a/start?rd=http://a%2F%3Fb%3Dc");
    assert_eq!(proxy.ask("a/", &["Authorization: Basic YW5uOnBhc3N3b3Jk"]).await.outcome(), "web /");
}

#[tokio::test]
async fn an_auth_snippet_sets_headers_for_the_login_server_if_there_is_one() {
    let snippet = "auth-snippet=proxy_set_header Realm $host;";
    let proxy = serving(&[snippet, "auth-url=http://auth.tools.svc/", "auth-response-headers=Got-Realm"]).await;
    assert_eq!(proxy.ask("a/", &["Realm: forged"]).await.header("got-got-realm"), "a");
    assert_eq!(serving(&["auth-snippet=deny all;"]).await.ask("a/", &[]).await.outcome(), "503");
}

#[tokio::test]
async fn an_affinity_cookie_has_both_lifetimes() {
    let proxy = serving(&["affinity=cookie", "session-cookie-expires=7200", "session-cookie-max-age=9"]).await;
    let answer = proxy.ask("a/", &[]).await;
    let attribute = |name: &str| answer.header("set-cookie").split("; ").find_map(|it| it.strip_prefix(name)).unwrap();
    assert_eq!(attribute("Max-Age="), "9");
    let left = httpdate::parse_http_date(attribute("Expires=")).unwrap().duration_since(std::time::SystemTime::now());
    assert!((3600..=7200).contains(&left.unwrap().as_secs()));
}

#[tokio::test]
async fn a_canarys_invalid_pattern_sends_requests_with_the_header_to_the_main_backend() {
    let proxy = with_canary(&[], &["canary-by-header-pattern=(", "canary-by-cookie=try"]).await;
    assert_eq!(proxy.ask("a/", &["Try: always", "Cookie: try=always"]).await.outcome(), "web /");
    assert_eq!(proxy.ask("a/", &["Cookie: try=always"]).await.outcome(), "next /");
}

#[tokio::test]
async fn a_client_that_a_header_sent_to_the_canary_stays_there() {
    let proxy = with_canary(&["affinity=cookie"], &["canary-weight=1"]).await;
    let cookie = format!("Cookie: {}", proxy.ask("a/", &["Try: always"]).await.header("set-cookie"));
    for _ in 0..3 {
        assert_eq!(proxy.ask("a/", &[&cookie]).await.outcome(), "next /");
    }
    let legacy = chart(&["a / Prefix"], &["canary=true", "affinity-canary-behavior=legacy"]);
    assert_eq!(unhonoured_annotations(&decode(&legacy)).len(), 1);
}

#[tokio::test]
async fn a_default_backend_learns_which_service_it_stands_in_for() {
    let answer = Running::new(&[chart(&["a / Prefix none"], &["default-backend=web"])]).await.ask("a/", &[]).await;
    assert_eq!(["got-x-service-name", "got-x-service-port"].map(|name| answer.header(name)), ["none", "80"]);
}
