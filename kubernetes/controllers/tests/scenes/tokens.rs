use api_client::resource::{SECRETS, SERVICE_ACCOUNTS};
use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::stage::{ROOT_CA, Stage, play};

const CONTROLLERS: &[&str] = &["serviceaccount-token-controller"];
const UID: &str = "kubernetes.io/service-account.uid";

fn secret(name: &str, account: &str) -> Value {
    let annotations = json!({"kubernetes.io/service-account.name": account});
    json!({"metadata": {"name": name, "annotations": annotations}, "type": "kubernetes.io/service-account-token"})
}

fn field(stage: &Stage, secret: &str, name: &str) -> String {
    let encoded = stage.get(&SECRETS, secret)["data"][name].clone();
    String::from_utf8(BASE64_STANDARD.decode(encoded.as_str().expect("filled")).unwrap()).unwrap()
}

#[test]
fn a_token_secret_is_filled_and_is_deleted_with_its_account() {
    play(CONTROLLERS, async |stage| {
        stage.wait(1).await;
        // An account that the cache does not show yet is no reason to delete its Secret.
        stage.api.set_lagging(&SERVICE_ACCOUNTS, true);
        let listed = json!([{"name": "old"}, {"name": "other"}]);
        stage.api.create(&SERVICE_ACCOUNTS, json!({"metadata": {"name": "ci"}, "secrets": listed}));
        let uid = stage.get(&SERVICE_ACCOUNTS, "ci").uid().to_owned();
        let (mut old, mut stale, mut opaque) = (secret("old", "ci"), secret("stale", "ci"), secret("opaque", "nobody"));
        old["data"] = json!({"token": BASE64_STANDARD.encode("in use"), "ca.crt": BASE64_STANDARD.encode("replaced")});
        stale["metadata"]["annotations"][UID] = "of-a-predecessor".into();
        opaque["type"] = "Opaque".into();
        for secret in [secret("new", "ci"), secret("lost", "nobody"), old, stale, opaque] {
            stage.api.create(&SECRETS, secret);
        }
        stage.wait(5).await;
        stage.api.set_lagging(&SERVICE_ACCOUNTS, false);
        let names = |stage: &Stage| stage.api.list(&SECRETS).iter().map(|it| it.name().to_owned()).collect::<Vec<_>>();
        assert_eq!(names(stage), ["new", "old", "opaque"]);
        assert_eq!([field(stage, "new", "ca.crt"), field(stage, "new", "namespace")], [ROOT_CA, "default"]);
        assert_eq!([field(stage, "old", "ca.crt"), field(stage, "old", "token")], [ROOT_CA, "in use"]);
        assert_eq!(stage.get(&SECRETS, "new").annotation(UID), Some(uid.as_str()));
        let claims = BASE64_URL_SAFE_NO_PAD.decode(field(stage, "new", "token").split('.').nth(1).unwrap()).unwrap();
        let claims: Value = serde_json::from_slice(&claims).unwrap();
        assert_eq!(claims["sub"], "system:serviceaccount:default:ci");
        assert_eq!(claims["kubernetes.io/serviceaccount/service-account.uid"], uid);

        stage.wait(1).await;
        stage.api.delete(&SECRETS, "old", &json!({}));
        stage.wait(5).await;
        assert_eq!(stage.get(&SERVICE_ACCOUNTS, "ci")["secrets"], json!([{"name": "other"}]));
        stage.api.delete(&SERVICE_ACCOUNTS, "ci", &json!({}));
        stage.wait(5).await;
        assert_eq!(names(stage), ["opaque"]);
    });
}
