//! Requests through HTTP proxies.

use http_client::{Client, Proxies, Settings};

use crate::mock::{Mock, fetch, get, header, response};

fn through(mock: &Mock, scheme: &str) -> Client {
    let url = format!("{scheme}://me:p%40@{}", mock.address);
    let proxies = Proxies::from_variables(|name| name.starts_with("HTTP").then(|| url.clone()));
    Client::new(Settings { proxies, dialer: None, ..mock.settings() })
}

#[tokio::test]
async fn https_uses_a_tunnel_and_http_is_forwarded() {
    let mock = Mock::start(|_, _| response(200, "", "")).await;
    for scheme in ["http", "https"] {
        let client = through(&mock, scheme);
        for url in ["https://a.test/b", "http://a.test/b", &format!("http://{}/direct", mock.address)] {
            fetch(&client, get(url)).await.unwrap();
        }
        let expected = [
            ("CONNECT a.test:443 ", true),
            ("GET /b ", false),
            ("GET http://a.test/b ", true),
            ("GET /direct ", false),
        ];
        let requests = mock.take_requests();
        assert_eq!(requests.len(), expected.len());
        for (request, (start, is_for_proxy)) in requests.iter().zip(expected) {
            assert!(request.starts_with(start), "{request}");
            assert!(header(request, "User-Agent").is_some(), "{request}");
            assert_eq!(header(request, "Proxy-Authorization"), is_for_proxy.then_some("Basic bWU6cEA="));
        }
    }
}

#[tokio::test]
async fn a_refusal_names_the_proxy_as_its_source() {
    let mock = Mock::start(|_, _| response(407, "", "")).await;
    let error = fetch(&through(&mock, "http"), get("https://a.test/")).await.unwrap_err();
    let expected = "proxyconnect tcp: proxy error while dialing a.test:443: 407 Proxy Authentication Required";
    assert_eq!(error.to_string(), expected);
}
