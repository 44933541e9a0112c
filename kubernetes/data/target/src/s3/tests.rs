use std::{fs, sync::Arc};

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::testing::{options, s3_mock};

fn connect(location: &str, endpoint: &str, authority: Option<String>) -> Bucket {
    let dir = tempfile::tempdir().unwrap();
    let files = [("credentials", Some("aws_access_key_id=a\naws_secret_access_key=b".into())), ("ca", authority)];
    let mut flags = vec![format!("--backup-s3-endpoint={endpoint}")];
    for (name, text) in files.into_iter().filter_map(|(name, text)| Some((name, text?))) {
        fs::write(dir.path().join(name), text).unwrap();
        flags.push(format!("--backup-s3-{name}-file={}", dir.path().join(name).display()));
    }
    Bucket::new(&location.parse().unwrap(), &options(&flags)).unwrap()
}

pub async fn serve(location: &str) -> (Bucket, Arc<Mutex<s3_mock::State>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (connect(location, &format!("http://{}", listener.local_addr().unwrap()), None), s3_mock::serve(listener))
}

#[test]
fn locations_and_endpoints_are_checked() {
    assert_eq!("s3://b/x/y/".parse::<Location>().unwrap().prefix, "x/y/");
    assert_eq!("s3://b".parse::<Location>().unwrap().to_string(), "s3://b");
    for bad in ["b", "s3://", "s3://b//x", "s3://b/../c", "s3://b/x?y", "s3://key:secret@b"] {
        assert!(bad.parse::<Location>().is_err(), "{bad}");
    }
    assert_eq!(origin("https://s3.example.com:443/"), Some(("https", "s3.example.com".into())));
    for bad in ["s3.example.com", "ftp://a", "https://key:secret@a", "https://a/bucket"] {
        assert_eq!(origin(bad), None, "{bad}");
    }
    let host = |bucket, flags: &[&str]| {
        let flags: Vec<String> = flags.iter().map(|flag| format!("--backup-s3-{flag}")).collect();
        address(bucket, &options(&flags)).ok().map(|(_, host, is_virtual)| (host, is_virtual))
    };
    assert_eq!(host("b", &[]), Some(("b.s3.us-east-1.amazonaws.com".into(), true)));
    assert_eq!(host("b.c", &[]), Some(("s3.us-east-1.amazonaws.com".into(), false)));
    assert_eq!(host("b", &["endpoint=http://s3.test:9"]), Some(("s3.test:9".into(), false)));
    assert_eq!(host("b", &["endpoint=http://s3.test:9", "virtual-host"]), Some(("b.s3.test:9".into(), true)));
    assert_eq!(host("b", &["endpoint=http://127.0.0.1", "virtual-host"]), None);
}

#[tokio::test]
async fn objects_are_created_once_and_listed_in_pages() {
    for (location, omits_etag) in [("s3://bucket", false), ("s3://bucket/a/b", true)] {
        let (bucket, server) = serve(location).await;
        server.lock().omits_etag = omits_etag;
        let names: Vec<String> = (0..9).map(|number| format!("series/{number}")).collect();
        for name in &names {
            assert!(bucket.create(name, "first".into()).await.unwrap());
        }
        assert!(!bucket.create(&names[0], "second".into()).await.unwrap());
        assert_eq!(bucket.get(&names[0]).await.unwrap(), "first");
        bucket.put(&names[0], "third".into()).await.unwrap();
        assert_eq!(bucket.get(&names[0]).await.unwrap(), "third");
        bucket.delete(&names[0]).await.unwrap();
        let listed: Vec<String> = bucket.list().await.unwrap().into_iter().map(|object| object.name).collect();
        assert_eq!(listed, names[1..]);
    }
}

#[tokio::test]
async fn the_files_of_volumes_are_not_listed_with_the_series() {
    let (bucket, server) = serve("s3://bucket/p").await;
    for name in (0..30).map(|number| format!("volumes/v/{number}")).chain(["series/a".into(), "z/a".into()]) {
        bucket.put(&name, "text".into()).await.unwrap();
    }
    server.lock().requests = 0;
    let listed: Vec<String> = bucket.list().await.unwrap().into_iter().map(|object| object.name).collect();
    assert_eq!(listed, ["series/a", "z/a"]);
    assert_eq!(server.lock().requests, 3);
}

#[tokio::test]
async fn a_busy_server_is_asked_again_and_an_error_quotes_only_its_code() {
    let (bucket, server) = serve("s3://bucket/p").await;
    server.lock().errors = vec![(503, "SlowDown")];
    assert!(bucket.create("name", "text".into()).await.unwrap());
    server.lock().errors = vec![(503, "SlowDown")];
    assert_eq!(bucket.get("name").await.unwrap(), "text");
    assert_eq!(server.lock().requests, 4);

    server.lock().errors = vec![(400, "NotImplemented"), (403, "AccessDenied"), (403, "InvalidObjectState")];
    assert!(is_archived(&bucket.get("name").await.unwrap_err()));
    let denied = format!("{:#}", bucket.list().await.err().unwrap());
    assert_eq!(denied, format!("{} answered 403 Forbidden: AccessDenied", bucket.host));
    assert!(is_not_implemented(&bucket.create("other", "text".into()).await.unwrap_err()));

    server.lock().refuses_conditions = true;
    server.lock().requests = 0;
    assert!(is_not_implemented(&bucket.create("other", "text".into()).await.unwrap_err()));
    assert_eq!(server.lock().requests, 1);
}

#[tokio::test]
async fn a_denied_object_is_missing_only_if_a_listing_says_so() {
    for (location, name) in [("s3://bucket", "name"), ("s3://bucket/p", "name"), ("s3://bucket/p", "a/b/name")] {
        let (bucket, server) = serve(location).await;
        let read_with_denials = async |count| {
            server.lock().errors = vec![(403, "AccessDenied"); count];
            bucket.read(name, None, 10).await.map_err(|error| error.to_string().contains("AccessDenied"))
        };
        assert_eq!(read_with_denials(1).await, Ok(None));
        assert_eq!(read_with_denials(2).await, Err(true));
        bucket.put(name, "text".into()).await.unwrap();
        assert_eq!(read_with_denials(1).await, Err(true));
    }
}

#[tokio::test]
async fn a_private_authority_is_trusted() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let back = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("https://{}", front.local_addr().unwrap());
    let mock = back.local_addr().unwrap();
    let server = s3_mock::serve(back);
    tokio::spawn(async move {
        let stream = front.accept().await.unwrap().0;
        let mut stream = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
        tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(mock).await.unwrap()).await
    });
    connect("s3://bucket", &endpoint, Some(identity.cert.pem())).put("name", "text".into()).await.unwrap();
    assert_eq!(server.lock().objects["name"].0, "text");
}
