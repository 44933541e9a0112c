//! Which redirects are followed, and what the next request keeps.

use http::HeaderValue;
use http_client::{Client, Error, Redirects, Settings};

use crate::mock::{Mock, fetch, get, header, post, response};

/// A server that redirects `/old` to `location`.
async fn redirecting(status: u16, location: &str) -> Mock {
    let redirect = response(status, &format!("Location: {location}\r\n"), "moved");
    Mock::start(move |request, _| if request.contains(" /old ") { redirect.clone() } else { response(200, "", "new") })
        .await
}

#[tokio::test]
async fn only_307_and_308_keep_the_method_and_the_body() {
    for (status, is_kept) in [(301, false), (302, false), (303, false), (307, true), (308, true)] {
        let mock = redirecting(status, "new é?a#b").await;
        assert_eq!(fetch(&mock.client(), post("https://a.test/old")).await.unwrap(), "200 new");
        let second = mock.take_requests().remove(1);
        let method = if is_kept { "POST" } else { "GET" };
        assert!(second.starts_with(&format!("{method} /new%20%C3%A9?a ")), "{second}");
        assert_eq!(second.ends_with("sent"), is_kept, "{second}");
        assert_eq!(header(&second, "Content-Type").is_some(), is_kept, "{second}");
    }
}

#[tokio::test]
async fn other_statuses_and_redirects_without_a_location_are_responses() {
    for (status, location) in [(300, "/new"), (201, "/new"), (302, ""), (307, "")] {
        let client = redirecting(status, location).await.client();
        assert_eq!(fetch(&client, get("https://a.test/old")).await.unwrap(), format!("{status} moved"));
    }
}

#[tokio::test]
async fn the_tenth_redirect_is_an_error() {
    let mock = redirecting(302, "/old").await;
    let error = fetch(&mock.client(), get("https://a.test/old")).await.unwrap_err();
    assert_eq!(error.to_string(), "stopped after 10 redirects");
    assert_eq!(mock.take_requests().len(), 10);
}

#[tokio::test]
async fn credentials_stay_on_the_host_and_its_subdomains() {
    for (location, is_kept) in [
        ("/new", true),
        ("https://A.test:8443/new", true),
        ("//x.a.test/new", true),
        ("https://xa.test/new", false),
        ("https://b.test/new", false),
        ("http://a.test/new", false),
    ] {
        let mock = redirecting(307, location).await;
        let mut request = post("https://a.test/old");
        let mut key = HeaderValue::from_static("secret");
        request.headers_mut().insert("authorization", key.clone());
        key.set_sensitive(true);
        request.headers_mut().insert("x-key", key);
        fetch(&mock.client(), request).await.unwrap();
        let second = mock.take_requests().remove(1);
        assert_eq!(second.matches("secret").count(), if is_kept { 2 } else { 0 }, "{second}");
    }
}

#[tokio::test]
async fn the_login_in_a_url_and_a_host_header_survive_only_on_their_host() {
    for (location, is_kept) in [("/new", true), ("https://b.test/new", false)] {
        let mock = redirecting(302, location).await;
        let mut request = get("https://me:p@a.test/old");
        request.headers_mut().insert("host", HeaderValue::from_static("given"));
        fetch(&mock.client(), request).await.unwrap();
        let second = mock.take_requests().remove(1);
        assert_eq!(header(&second, "Authorization").is_some(), is_kept, "{second}");
        assert_eq!(header(&second, "Host"), Some(if is_kept { "given" } else { "b.test" }));
    }
}

#[tokio::test]
async fn a_forbidden_or_invalid_redirect_is_an_error() {
    let failure = async |location| {
        let mock = redirecting(302, location).await;
        let client = Client::new(Settings { redirects: Redirects::WITHOUT_DOWNGRADE, ..mock.settings() });
        fetch(&client, get("https://a.test/old")).await.unwrap_err()
    };
    assert!(matches!(failure("http://a.test/new").await, Error::Downgrade));
    assert!(matches!(failure("ftp://a.test/new").await, Error::Url(_)));
    assert!(matches!(failure("https://a.test:x/new").await, Error::Location(_)));
}
