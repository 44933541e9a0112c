use super::*;

const SECRETS: (&str, &str) = ("", "secrets");
const STORE_KEY: &[u8] = b"/registry/secrets/default/a";

fn file(providers: &str) -> String {
    format!(
        "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: [secrets]\n  \
         providers:\n{providers}"
    )
}

async fn encryption(providers: &str) -> Encryption {
    let rules = config::load(file(providers).as_bytes()).await.unwrap();
    Encryption(RwLock::new(Arc::new(rules)))
}

async fn decrypt(encryption: &Encryption, value: &Bytes) -> Result<(Bytes, bool), super::CryptoError> {
    encryption.decrypt(SECRETS, value.clone(), STORE_KEY).await
}

const KEY: &str = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
const OTHER: &str = "MTExMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";

#[tokio::test]
async fn values_round_trip_and_are_stale_after_key_rotation() {
    let plain = Bytes::from_static(b"{\"kind\":\"Secret\"}");
    for name in ["aescbc", "aesgcm", "secretbox"] {
        let one =
            encryption(&format!("  - {name}: {{keys: [{{name: a, secret: {KEY}}}]}}\n  - identity: {{}}\n")).await;
        let sealed = one.encrypt(SECRETS, &plain, STORE_KEY).unwrap();
        assert!(sealed.starts_with(format!("k8s:enc:{name}:v1:a:").as_bytes()));
        assert_eq!(decrypt(&one, &sealed).await.unwrap(), (plain.clone(), false));
        assert_eq!(decrypt(&one, &plain).await.unwrap(), (plain.clone(), true), "it is not encrypted yet");
        let keys = format!("[{{name: b, secret: {OTHER}}}, {{name: a, secret: {KEY}}}]");
        let two = encryption(&format!("  - {name}: {{keys: {keys}}}\n")).await;
        assert_eq!(decrypt(&two, &sealed).await.unwrap(), (plain.clone(), true));
        assert_eq!(decrypt(&two, &plain).await.unwrap_err().to_string(), "no matching prefix found");
        assert_eq!(one.encrypt(("", "pods"), &plain, STORE_KEY).unwrap(), plain);
        let none = Encryption::default();
        assert_eq!(
            decrypt(&none, &sealed).await.unwrap_err().to_string(),
            "identity transformer tried to read encrypted data"
        );
    }
}

#[tokio::test]
async fn configuration_errors_match_upstream() {
    let cases = [
        (
            "  - aescbc: {keys: []}\n",
            "resources[0].providers[0].aescbc.keys: Required value: at least one keys is required",
        ),
        (
            "  - aescbc: {keys: [{name: a, secret: YQ==}]}\n",
            "resources[0].providers[0].aescbc.keys[0].secret: Invalid value: \"REDACTED\": secret is not of the \
             expected length, got 1, expected one of [16 24 32]",
        ),
    ];
    for (providers, fault) in cases {
        let found = config::load(file(providers).as_bytes()).await.err();
        assert_eq!(found.unwrap().to_string(), format!("error while parsing file: {fault}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reload_is_reported_when_its_key_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("encryption.yaml");
    let with_key = |name: &str| file(&format!("  - aescbc: {{keys: [{{name: {name}, secret: {KEY}}}]}}\n"));
    std::fs::write(&path, with_key("a")).unwrap();
    let (encryption, followed) = Encryption::load(&path).await.unwrap();
    let (sender, mut statuses) = tokio::sync::mpsc::unbounded_channel();
    let followed = followed.observed_by(move |status| sender.send(status).unwrap());
    let rotation = async {
        for (text, status, key) in [("broken".to_owned(), "failure", "a"), (with_key("b"), "success", "b")] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(statuses.recv().await, Some(status));
            let sealed = encryption.encrypt(SECRETS, &Bytes::from_static(b"{}"), STORE_KEY).unwrap();
            assert!(sealed.starts_with(format!("k8s:enc:aescbc:v1:{key}:").as_bytes()));
        }
    };
    tokio::select! {
        () = encryption.clone().follow(followed) => unreachable!("the file is followed forever"),
        () = rotation => {}
    }
}
