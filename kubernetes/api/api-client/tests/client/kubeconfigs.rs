//! How the text of a kubeconfig is read. What its settings do is tested in `connections`.

use std::fs;

use api_client::{Client, ClientConfig, Kubeconfig};

const PLAIN: &str = "\
apiVersion: v1
kind: Config
current-context: main
contexts:
- name: main
  context:
    cluster: c
    user: u
clusters:
- name: c
  cluster:
    server: https://api.test:6443
    certificate-authority-data: YXV0aG9yaXR5
users:
- name: u
  user:
    token: secret
";
const CA: &str = "certificate-authority-data: YXV0aG9yaXR5";
const TOKEN: &str = "token: secret";

fn edited(from: &str, to: &str) -> Vec<u8> {
    assert!(PLAIN.contains(from), "{from}");
    PLAIN.replace(from, to).into_bytes()
}

#[test]
fn all_ways_to_save_a_file_give_the_same_result() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("ca.crt"), "\u{feff}authority").unwrap();
    fs::write(directory.path().join("token"), "secret\r\n").unwrap();
    let windows = format!("\u{feff}{}", PLAIN.replace('\n', "\r\n"));
    let json = "{\n\t\"clusters\": [{\"cluster\": {\"server\": \"https:\\/\\/api.test:6443\",\n\
                \t\"certificate-authority-data\": \"YXV0aG9yaXR5\"}}], \"users\": [{\"user\": {\"token\": \"secret\"}}]}";
    let forms = [
        PLAIN.into(),
        windows.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        format!("# comment\n---\n{PLAIN}---\n").into_bytes(),
        format!("{PLAIN}---\ncurrent-context: other\n").into_bytes(),
        format!("current-context: other\n{PLAIN}preferences: {{}}\nextensions: []\n").into_bytes(),
        format!("\u{feff}{json}").into_bytes(),
        edited("apiVersion: v1\nkind: Config\n", ""),
        edited("current-context: main\ncontexts:\n- name: main", "contexts:\n- name: ''"),
        edited(CA, "certificate-authority-data: |\n      YXV0aG\n      9yaXR5"),
        edited(CA, "certificate-authority-data: YXV0aG\n      9yaXR5"),
        edited(CA, "certificate-authority-data: ''\n    certificate-authority: ca.crt"),
        edited(CA, &format!("{CA}\n    insecure-skip-tls-verify: no\n    proxy-url: ''\n    tls-server-name:")),
        edited(TOKEN, "token: ''\n    tokenFile: ./token"),
        edited(TOKEN, "token: stale\n    tokenFile: token"),
        edited(TOKEN, "token: secret\n    tokenFile: not-yet"),
        edited(TOKEN, "token: secret\n    tokenFile: ''\n    username: ''\n    exec: null\n    client-key-data: ''"),
        edited(TOKEN, "token: secret\n    as: ''\n    as-groups: []\n    as-user-extra: {}"),
        edited(TOKEN, "<<: {token: secret}\n- name: unused\n  user: {exec: {command: aws}}"),
    ];
    let path = directory.path().join("config");
    for form in forms {
        let text = String::from_utf8_lossy(&form);
        fs::write(&path, &form).unwrap();
        let config = ClientConfig::from_kubeconfig(&path).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(config.server, "https://api.test:6443", "{text}");
        assert_eq!(config.trust.authorities.as_deref(), Some(&b"authority"[..]), "{text}");
        assert_eq!(config.token.unwrap().text().unwrap(), "secret", "{text}");
        assert!(config.headers.is_empty() && !config.insecure_skip_tls_verify && config.proxy_url.is_none(), "{text}");
    }

    fs::write(&path, edited(CA, "certificate-authority: ca.crt")).unwrap();
    let cluster = Kubeconfig::current_cluster(&path).unwrap();
    assert_eq!(cluster["certificate-authority"].as_str(), directory.path().join("ca.crt").to_str());
}

#[test]
fn errors_name_the_file_and_the_cause_but_no_credential() {
    let cases = [
        (Vec::new(), "the file is empty"),
        (b"- a\n".to_vec(), "expected a YAML mapping"),
        (PLAIN.encode_utf16().flat_map(u16::to_le_bytes).collect(), "not text in UTF-8"),
        (edited(TOKEN, "token: \"secret"), "invalid YAML"),
        (edited("kind: Config", "kind: Pod"), "kind is \"Pod\""),
        (edited("current-context: main\n", ""), "current-context is not set"),
        (edited("current-context: main", "current-context: other"), "context \"other\" is missing"),
        (edited("cluster: c", "cluster: d"), "cluster \"d\" is missing"),
        (edited("user: u", "user: v"), "user \"v\" is missing"),
        (edited("users:\n- name: u", "users:\n  name: u"), "users must be a list"),
        (edited("users:\n", "users:\n- name: u\n"), "two users are named \"u\""),
        (edited("https://api.test:6443", ""), "cluster \"c\": server is not set"),
        (edited("https://", ""), "server \"api.test:6443\" is not a URL"),
        (PLAIN.into(), "certificate-authority holds no valid PEM certificate"),
        (edited(CA, "certificate-authority: ca.crt"), "/ca.crt: No such file"),
        (edited(CA, "certificate-authority-data: DATA+OMITTED"), "--raw"),
        (edited(CA, "certificate-authority-data: a*b"), "certificate-authority-data is not valid base64"),
        (edited(CA, &format!("{CA}\n    certificate-authority: a")), "both set"),
        (edited(CA, &format!("{CA}\n    insecure-skip-tls-verify: true")), "cannot be combined"),
        (edited(CA, "insecure-skip-tls-verify: 'true'"), "insecure-skip-tls-verify must be true or false"),
        (edited(CA, "proxy-url: ftp://me:secret@proxy.test"), "proxy-url is not"),
        (edited(CA, "tls-server-name: a b"), "tls-server-name \"a b\""),
        (edited(TOKEN, "token: 12345"), "user \"u\": token must be a string; put it in quotes"),
        (edited(TOKEN, "token: \"secret\\nsecret\""), "line break"),
        (edited(TOKEN, "tokenFile: token"), "/token: No such file"),
        (edited(TOKEN, "token: secret\n    username: me"), "a token cannot be combined"),
        (edited(TOKEN, "as-groups: [a]"), "need a user name"),
        (edited(TOKEN, "client-certificate-data: YQ=="), "needs a client-key"),
        (edited(TOKEN, "client-key: LS0tLS1CRUdJTisecret"), "content belongs in client-key-data"),
        (edited(TOKEN, "exec: {command: aws}"), "exec plugins are not supported"),
        (edited(TOKEN, "auth-provider: {name: oidc}"), "auth-provider plugins are not supported"),
    ];
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config");
    for (text, cause) in cases {
        fs::write(&path, text).unwrap();
        let error = Client::from_kubeconfig(&path).err().unwrap_or_else(|| panic!("accepted: {cause}")).to_string();
        let is_right = error.starts_with(&format!("kubeconfig {}: ", path.display())) && error.contains(cause);
        assert!(is_right && !error.contains("secret"), "{error}, expected {cause}");
    }
}

#[test]
fn credentials_are_not_sent_without_tls() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for user in [TOKEN, "username: me"] {
        fs::write(&file, PLAIN.replace("https:", "http:").replace(TOKEN, user)).unwrap();
        let config = ClientConfig::from_kubeconfig(file.path()).unwrap();
        assert!(config.token.is_none() && config.headers.is_empty());
    }
}
