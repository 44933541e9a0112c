//! Targets, affinity, retries, timeouts and mirrors.

use std::time::Duration;

use hyper::client::conn::http2;

use super::*;

#[tokio::test]
async fn a_client_keeps_its_target_and_endpoint() {
    let cookie = Affinity::Cookie {
        name: "id".into(),
        attributes: "; Path=/".into(),
        max_age: Some(Duration::from_secs(9)),
        expires: None,
    };
    let sticky = |path, affinity| Route {
        targets: vec![target("both"), target("other")],
        affinity: Some(affinity),
        ..prefix(path, vec![])
    };
    let fixture =
        Fixture::new(vec![sticky("/hash", Affinity::Hash(vec![Piece::QueryValue("user".into())])), sticky("", cookie)])
            .await;
    for user in 0..6 {
        let first = fixture.get("/", &[("cookie", "id=nonsense")]).await;
        let hashed = format!("/hash?user={user}");
        let cookie = first.header("set-cookie");
        let expected = fixture.get(&hashed, &[]).await.body;
        let cookie = cookie.strip_suffix("; Path=/; Max-Age=9").unwrap();
        for _ in 0..4 {
            let again = fixture.get("/", &[("cookie", cookie)]).await;
            assert_eq!((&again.body, &*again.header("set-cookie")), (&first.body, ""));
            assert_eq!(fixture.get(&hashed, &[]).await.body, expected);
        }
    }
}

#[tokio::test]
async fn retries_follow_the_routes_rule() {
    let retry = Some(Retry { attempts: 2, codes: vec![500], ..Retry::default() });
    let mut fixture = Fixture::new(vec![Route { retry, ..prefix("", vec![]) }]).await;
    for (line, status, attempts) in [("PUT /", "500", 3), ("PUT /", "503", 1), ("POST /", "500", 1)] {
        assert_eq!(fixture.send(line, &[("web-status", status)], "data").await.first, status);
        let bodies: Vec<_> = std::iter::from_fn(|| fixture.web.try_recv().ok()).map(|request| request.body).collect();
        assert_eq!(bodies, vec!["data"; attempts], "{line} {status}");
    }
}

#[tokio::test]
async fn a_timeout_ends_the_request_or_only_an_attempt() {
    let short = Some(Duration::from_millis(100));
    let retry = Some(Retry { attempts: 16, on_timeout: true, ..Retry::default() });
    let attempt = Timeouts { attempt: short, ..Timeouts::default() };
    let fixture = Fixture::new(vec![
        Route {
            timeouts: Timeouts { request: short, ..Timeouts::default() },
            retry: retry.clone(),
            ..prefix("/request", vec![])
        },
        Route { timeouts: attempt, ..prefix("/attempt", vec![]) },
        Route { timeouts: attempt, retry, targets: vec![target("both")], ..prefix("/next", vec![]) },
    ])
    .await;
    for (path, expected) in [("/request", "504"), ("/attempt", "504"), ("/next", "200"), ("/next", "200")] {
        assert_eq!(fixture.get(path, &[("web-status", "never")]).await.first, expected, "{path}");
    }
}

#[tokio::test]
async fn a_mirror_gets_its_share_and_delays_nothing() {
    let mirror = |numerator| Filter::Mirror { backend: "other".into(), numerator, denominator: 100 };
    let mut fixture = Fixture::new(vec![prefix("/none", vec![mirror(0)]), prefix("/all", vec![mirror(100)])]).await;
    for line in ["POST /none", "POST /all"] {
        assert_eq!(fixture.send(line, &[("other-status", "never")], "data").await.body, "web");
    }
    let copy = fixture.other.recv().await.unwrap();
    assert_eq!([copy.first, copy.body], ["/all", "data"]);
}

#[tokio::test]
async fn the_proxys_errors_reach_grpc_clients_as_statuses() {
    let without = |path, targets| Route { targets, ..prefix(path, vec![]) };
    let invalid = Target { backend: None, ..target("") };
    let fixture = Fixture::new(vec![
        without("/none", vec![]),
        without("/invalid", vec![invalid]),
        without("/gone", vec![target("gone")]),
    ])
    .await;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(fixture.connect(80).await)).await.unwrap();
    tokio::spawn(connection);
    for (path, status, code) in
        [("/none", "500", "14"), ("/invalid", "500", "14"), ("/gone", "503", "14"), ("/", "404", "12")]
    {
        assert_eq!(fixture.get(path, &[]).await.first, status);
        let request = Request::post(format!("http://a.test{path}")).header("content-type", "application/grpc");
        let response = sender.send_request(request.body(Full::new(Bytes::new())).unwrap()).await.unwrap();
        assert!(response.status() == 200 && response.headers()["grpc-status"] == code, "{response:?}");
    }
}
