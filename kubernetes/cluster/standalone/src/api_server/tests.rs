use std::net::Ipv4Addr;

use serde_json::json;

use super::*;

fn config_from(arguments: &[&str]) -> anyhow::Result<Config> {
    let directory = tempfile::tempdir()?;
    let cert_dir = format!("--cert-dir={}", directory.path().display());
    let required = ["--etcd-servers=http://127.0.0.1:2379", "--advertise-address=127.0.0.1", &cert_dir];
    config(&Flags::parse(&declarations(), required.iter().chain(arguments).map(|text| (*text).to_owned()))?)
}

#[test]
fn the_declared_defaults_are_the_librarys() {
    let [declared, library] = [config_from(&[]).unwrap(), Config::default()].map(|config| {
        let Config { store_prefix, limits, toleration_seconds, service_ranges, node_ports, .. } = config;
        let switches = (config.shares_port, config.offers_http2, config.needs_tls13, config.passes_redirects);
        let others = (config.kubelet_addresses, config.event_seconds, config.own_node_port);
        (store_prefix, format!("{limits:?}"), toleration_seconds, service_ranges, node_ports, switches, others)
    });
    assert_eq!(declared, library);
}

#[test]
fn always_allow_turns_anonymous_requests_off() {
    assert_eq!(config_from(&[]).unwrap().anonymous, Some(false));
    assert_eq!(config_from(&["--authorization-mode=RBAC"]).unwrap().anonymous, None);
}

#[test]
fn a_new_gate_of_a_missing_feature_cannot_be_turned_on() {
    let error = config_from(&["--feature-gates=EmptyDirVolumeMode=true"]).err().unwrap().to_string();
    assert!(error.contains("Rudder does not implement EmptyDirVolumeMode"), "{error}");
    config_from(&["--feature-gates=EmptyDirVolumeMode=false,WorkloadAwarePreemption=true"]).unwrap();
}

#[test]
fn the_logs_handler_can_be_turned_off() {
    config_from(&["--enable-logs-handler=false"]).unwrap();
}

#[test]
fn a_malformed_service_range_stops_the_start() {
    let error = config_from(&["--service-cluster-ip-range=10.0.0.0/40"]).err().unwrap().to_string();
    assert!(error.contains("\"10.0.0.0/40\" is not a CIDR"), "{error}");
    let config = config_from(&["--service-cluster-ip-range=10.0.0.1/24,fd00::/108"]).unwrap();
    assert_eq!(config.service_ranges.len(), 2);
}

#[test]
fn an_audit_policy_may_be_in_utf_16() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}apiVersion: audit.k8s.io/v1\r\nkind: Policy\r\nrules:\r\n- level: None\r\n";
    std::fs::write(file.path(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    let flag = format!("--audit-policy-file={}", file.path().display());
    assert!(config_from(&[&flag, "--audit-log-path=-"]).unwrap().audit.is_some());
}

#[test]
fn oidc_flags_become_a_jwt_issuer() {
    let config =
        config_from(&["--oidc-issuer-url=https://a", "--oidc-client-id=b", "--oidc-required-claim=c=d"]).unwrap();
    let issuer = &config.jwt_issuers[0];
    assert_eq!(issuer["claimMappings"]["username"], json!({"claim": "sub", "prefix": "https://a#"}));
    assert_eq!(issuer["claimValidationRules"], json!([{"claim": "c", "requiredValue": "d"}]));
    assert_eq!(config.jwt_algorithms, ["RS256"]);
}

#[test]
fn conflicting_flags_are_rejected_with_upstreams_messages() {
    let cases: [(&[&str], &str); 5] = [
        (
            &["--oidc-client-id=b"],
            "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set",
        ),
        (&["--authorization-mode=Some"], "authorization-mode \"Some\" is not a valid mode"),
        (&["--authorization-mode=Webhook"], "authorization-mode Webhook's authorization config file not passed"),
        (
            &["--authorization-policy-file=a", "--authorization-mode=RBAC"],
            "cannot specify --authorization-policy-file without mode ABAC",
        ),
        (
            &["--authorization-config=a", "--authorization-mode=RBAC"],
            "--authorization-config can not be specified when --authorization-mode or --authorization-webhook-* flags \
             are defined",
        ),
    ];
    for (arguments, message) in cases {
        assert_eq!(config_from(arguments).err().unwrap().to_string(), message);
    }
}

#[test]
fn an_existing_certificate_in_the_directory_is_served() {
    let directory = tempfile::tempdir().unwrap();
    let address = Ipv4Addr::LOCALHOST.into();
    let generated = certificates::self_signed(directory.path(), address).unwrap();
    assert_eq!(std::fs::read(directory.path().join("apiserver.crt")).unwrap(), generated.certificates);
    std::fs::write(directory.path().join("apiserver.crt"), "replaced").unwrap();
    assert_eq!(certificates::self_signed(directory.path(), address).unwrap().certificates, b"replaced");
}

#[tokio::test]
async fn a_stop_ends_a_start_that_waits_for_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let store = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let arguments = [
        format!("--etcd-servers=http://{}", store.local_addr().unwrap()),
        format!("--cert-dir={}", directory.path().display()),
        "--bind-address=127.0.0.1".to_owned(),
        "--secure-port=0".to_owned(),
    ];
    let stop = CancellationToken::new();
    let running = run(Flags::parse(&declarations(), arguments.into_iter()).unwrap(), stop.clone());
    let stopping = async {
        // The connection stays open and gets no response.
        let _connection = store.accept().await.unwrap();
        stop.cancel();
        // This is the deadline of a failure. A start that honours the stop does not wait for it.
        tokio::time::sleep(Duration::from_secs(10)).await;
    };
    tokio::select! {
        result = running => result.unwrap(),
        () = stopping => panic!("the start ignores the stop"),
    }
}
