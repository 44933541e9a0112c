//! Mirrors and credentials, against two small registries in the test's process.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use api_client::resource::{PODS, SECRETS};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use schema::ObjectExt as _;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use testkit::{Lab, Machine, image, lan::TEST_ADDRESS, until, workloads::pod};

use super::{CONFIG, object_with};

const CONTAINERD: &str = "/etc/containerd/config.toml";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

const REGISTRIES: &str = "
registries:
  mirrors:
    '*': {endpoint: ['http://10.88.0.254:5001']}
    10.88.0.254:5002: {endpoint: ['http://10.88.0.254:5001', 'http://10.88.0.254:5002']}
  configs:
    10.88.0.254:5001: {auth: {username: mirror, password: one}}
    10.88.0.254:5002: {auth: {username: origin, password: two}}
    r.example: {tls: {insecure_skip_verify: true}}
";

pub async fn mirrors_get_only_their_own_credentials(lab: Lab) {
    let server = lab.machine();
    let mirror = Registry::start(5001, "library/cached", &["mirror:one"]);
    let origin = Registry::start(5002, "private", &["origin:two", "pod:three"]);
    let original = fs::read_to_string(server.path(CONTAINERD)).unwrap();
    server.write(CONFIG, REGISTRIES);
    server.refused("rudder", "containerd needs a config_path");
    assert_eq!(
        server.must("ls /etc/containerd /var/lib/rudder | xargs"),
        "/etc/containerd: config.toml /var/lib/rudder:"
    );
    // The printed lines work for a missing file, for one without a version, and for this machine's.
    for start in [None, Some(""), Some(original.as_str())] {
        server.must(&format!("rm {CONTAINERD}"));
        start.inspect(|text| server.write(CONTAINERD, text));
        let (is_valid, advice) = server.run("rudder check-config");
        assert!(!is_valid);
        server.write(CONTAINERD, format!("{}{}\n", start.unwrap_or_default(), advice.split("\n\n").nth(1).unwrap()));
        server.must("rudder check-config");
    }
    let edited = fs::read_to_string(server.path(CONTAINERD)).unwrap();
    server.write("/etc/containerd/certs.d/r.example/hosts.toml", "# mine\n");
    server.refused("rudder", "r.example/hosts.toml is not Rudder's");
    server.must("mv /etc/containerd/certs.d/r.example /etc/containerd/certs.d/mine.example");

    server.stop_containerd();
    server.start("").await;
    let login = json!({"username": "pod", "password": "three"});
    let login = json!({"auths": {"10.88.0.254:5002": login, "10.88.0.254:5003": login}});
    let secret = json!({
        "metadata": {"name": "login", "namespace": "default"},
        "type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": login.to_string()},
    });
    server.client().create(&SECRETS, &secret).await.unwrap();
    pull(&server, "cached", "cached:1", "").await;
    pull(&server, "private", "10.88.0.254:5002/private:1", "").await;
    pull(&server, "own-secret", "10.88.0.254:5002/private:2", "login").await;
    // Only "*" covers this registry, which does not exist. Its login must not go to the mirror.
    pull(&server, "other", "10.88.0.254:5003/library/cached:1", "login").await;
    assert_eq!((mirror.logins(), origin.logins()), ("mirror:one".into(), "origin:two pod:three".into()));
    assert_eq!(fs::read_to_string(server.path(CONTAINERD)).unwrap(), edited);
    assert!(!server.run("grep -rw -e one -e two /etc/containerd/certs.d").0);
    assert!(server.log().contains("readable by all users"));

    // As if an add-on had rewritten one of Rudder's files.
    server.write(CONFIG, REGISTRIES.replace("r.example", "mine.example"));
    server.restart().await;
    assert!(server.log().contains("mine.example/hosts.toml is not Rudder's"));
    assert_eq!(server.must("cat /etc/containerd/certs.d/mine.example/hosts.toml"), "# mine");

    server.write(CONFIG, "");
    server.restart().await;
    until("only the user's file is left", async || server.must("ls /etc/containerd/certs.d") == "mine.example").await;
}

pub(super) async fn pull(machine: &Machine, name: &str, image: &str, secret: &str) {
    let client = machine.client();
    let mut pod = pod(name, "sleep 1000");
    pod["spec"]["containers"][0]["image"] = image.into();
    pod["spec"]["imagePullSecrets"] = json!([{"name": secret}]);
    client.create(&PODS, &pod).await.unwrap();
    object_with(&client, &PODS.path("default", name), |pod| pod.is_condition_true("Ready")).await;
}

pub fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

/// Serves busybox under every tag of one repository, and records the logins that it is sent.
pub(super) struct Registry {
    repository: &'static str,
    accepted: &'static [&'static str],
    manifest: Vec<u8>,
    blobs: HashMap<String, Vec<u8>>,
    seen: Mutex<BTreeSet<String>>,
}

impl Registry {
    pub(super) fn start(port: u16, repository: &'static str, accepted: &'static [&'static str]) -> Arc<Self> {
        let archive = image::busybox_archive(&[]).unwrap();
        let mut blobs = HashMap::new();
        let mut described = Vec::new();
        for (entry, kind) in tar::Archive::new(&archive[..]).entries().unwrap().zip(["config.v1+json", "layer.v1.tar"])
        {
            let mut content = Vec::new();
            entry.unwrap().read_to_end(&mut content).unwrap();
            let kind = format!("application/vnd.oci.image.{kind}");
            let digest = digest(&content);
            described.push(json!({"mediaType": kind, "digest": digest, "size": content.len()}));
            blobs.insert(digest, content);
        }
        let manifest =
            json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": described[0], "layers": [described[1]]});
        let registry = Arc::new(Self {
            repository,
            accepted,
            manifest: manifest.to_string().into(),
            blobs,
            seen: Mutex::default(),
        });
        let listener = TcpListener::bind((TEST_ADDRESS, port)).unwrap();
        let serving = registry.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serving.answer(stream))));
        registry
    }

    fn logins(&self) -> String {
        self.seen.lock().iter().cloned().collect::<Vec<_>>().join(" ")
    }

    fn answer(&self, mut stream: TcpStream) -> std::io::Result<()> {
        // The last attempt of a pull is a TLS handshake with the registry itself.
        let mut first = [0];
        if stream.peek(&mut first)? == 0 || !first[0].is_ascii_uppercase() {
            return Ok(());
        }
        let head: Vec<String> =
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let login =
            head.iter().find_map(|line| BASE64_STANDARD.decode(line.strip_prefix("Authorization: Basic ")?).ok());
        let login = login.map(|login| String::from_utf8(login).unwrap());
        self.seen.lock().extend(login.clone());
        let path = head[0].split([' ', '?']).nth(1).unwrap();
        let found = match path.strip_prefix(&format!("/v2/{}/", self.repository)).and_then(|rest| rest.split_once('/'))
        {
            Some(("manifests", _)) => Some(&self.manifest),
            Some(("blobs", digest)) => self.blobs.get(digest),
            _ => None,
        };
        let (status, body) = match found {
            _ if !login.is_some_and(|login| self.accepted.contains(&&*login)) => ("401 Unauthorized", &[][..]),
            Some(body) => ("200 OK", &body[..]),
            None => ("404 Not Found", &[][..]),
        };
        write!(stream, "HTTP/1.1 {status}\r\nWww-Authenticate: Basic realm=\"test\"\r\nConnection: close\r\n")?;
        write!(stream, "Content-Type: {MANIFEST}\r\nDocker-Content-Digest: {}\r\n", digest(body))?;
        write!(stream, "Content-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(if head[0].starts_with("HEAD") { &[] } else { body })
    }
}
