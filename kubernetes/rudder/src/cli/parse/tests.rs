use std::fs;

use cluster_config::{built_ins::BuiltIn, config_file::locate, options::ClusterOptions, parts};

use super::*;

/// Parses `rudder ARGUMENTS --config …` with these files. `DIR` stands for their directory, and errors leave it out.
fn parse_with(files: &[(&str, &[u8])], arguments: &str) -> Result<CommandLine, String> {
    let directory = tempfile::tempdir().unwrap();
    let shown = directory.path().display().to_string();
    fs::create_dir(directory.path().join("c.yaml.d")).unwrap();
    for (name, content) in files {
        let replaced = str::from_utf8(content).map(|text| text.replace("DIR", &shown).into_bytes());
        fs::write(directory.path().join(name), replaced.as_deref().unwrap_or(content)).unwrap();
    }
    let line = format!("rudder {arguments} --config {shown}/c.yaml");
    // Loading the API server's settings spawns its informers.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _entered = runtime.enter();
    let checked = match parse_from(line.split_whitespace().map(OsString::from).collect()) {
        Ok((line, files)) => parts::check_server(&line.options).map(|()| line).map_err(|error| locate(&files, &error)),
        Err(error) => Err(format!("{error:#}")),
    };
    checked.map_err(|error| error.replace(&format!("{shown}/"), ""))
}

fn options(text: &str, arguments: &str) -> ClusterOptions {
    parse_with(&[("c.yaml", text.as_bytes())], arguments).unwrap().options
}

#[test]
fn a_server_stays_one_with_a_workers_settings() {
    let files: [(&str, &[u8]); 2] = [("c.yaml", b"server: https://a:6443\ndata-dir: DIR"), ("server.json", b"{}")];
    assert!(parse_with(&files, "").unwrap().command.is_none());
    assert!(parse_with(&files, "join").unwrap().command.is_some());
    assert!(parse_with(&files[..1], "").unwrap().command.is_some());
}

#[test]
fn the_commands_of_k3s_lead_to_ours() {
    assert!(parse_with(&[], "server").unwrap_err().contains("without a command"));
    assert!(parse_with(&[], "agent").unwrap_err().contains("`rudder token`"));
    let guide = include_str!("../../../../../docs/rudder/from-k3s-or-kubeadm.md");
    for command in ["kubectl", "crictl", "ctr", "etcd-snapshot", "secrets-encrypt", "certificate"] {
        let error = parse_with(&[], &format!("{command} ls")).unwrap_err();
        assert!(error.starts_with(&format!("there is no command {command}: ")), "{error}");
        assert!(guide.contains(&format!("`k3s {command}`")), "{command}");
    }
}

#[test]
fn the_command_line_proposes_only_close_spellings() {
    let error = |arguments: &str| parse_with(&[("c.yaml", b"")], arguments).unwrap_err();
    for (arguments, proposal) in [
        ("stauts", "'status'"),
        ("member lst", "'list'"),
        ("--datadir /a", "'--data-dir'"),
        ("--disable metric", "'metrics'"),
    ] {
        assert!(error(arguments).contains(&format!("exists: {proposal}")), "{}", error(arguments));
    }
    for (arguments, list) in [
        ("restart", "the commands are "),
        ("member remote-add", "the commands are list, remove"),
        ("--cluster-init", "--help"),
        ("--disable local-storage", "load-balancer"),
    ] {
        let error = error(arguments);
        assert!(!error.contains("similar"), "{error}");
        assert!(!error.contains("--cluster-domain"), "{error}");
        assert!(error.contains(list), "{error}");
    }
}

#[test]
fn all_unknown_keys_of_k3s_are_reported_at_once_without_a_proposal() {
    let keys = "agent-token cluster-dns cluster-init cluster-reset datastore-endpoint default-local-storage-path \
                disable-agent disable-network-policy docker etcd-arg etcd-s3 etcd-snapshot-dir flannel-backend \
                https-listen-port node-external-ip private-registry secrets-encryption write-kubeconfig-mode";
    let text: String = keys.split(' ').flat_map(|key| [key, ": hunter2\n"]).collect();
    let files = [("c.yaml", text.as_bytes()), ("c.yaml.d/a.yaml", b"disable:\n- traefik\n- servicelb")];
    let error = parse_with(&files, "check-config").unwrap_err();
    for (key, line) in keys.split(' ').zip(1..) {
        assert!(error.contains(&format!("c.yaml:{line}: unknown key \"{key}\"\n")), "{error}");
    }
    assert!(
        error.contains(r#"a.yaml:2: disable: unknown value "traefik"; the valid ones are dns, failover"#),
        "{error}"
    );
    assert!(error.contains(r#"a.yaml:3: disable: unknown value "servicelb""#), "{error}");
    assert_eq!(error.matches("the valid keys are allow-direct-routing, ").count(), 1, "{error}");
    assert!(!error.contains("nearest"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
}

#[test]
fn the_unknown_settings_of_all_parts_are_reported_at_once() {
    let text = "feature-gates:\n  One: true\n  Two: true\nkubelet-config:\n  three: 1\n  four: 1\n\
                proxy-arg:\n- five=1\n- six=1\nregistries:\n  mirrors: {a: {rewrite: {}}}\n  configs: {a: {eight: 1}}\nscheduler-arg:\n- nine=1";
    let error = parse_with(&[("c.yaml", text.as_bytes())], "").unwrap_err();
    let lines: Vec<&str> = error.lines().filter_map(|line| line.split("c.yaml:").nth(1)?.split(':').next()).collect();
    assert_eq!(lines, ["2", "3", "5", "6", "8", "9", "11", "12", "14"], "{error}");
    assert!(!error.contains("nearest"), "{error}");
}

#[test]
fn a_duration_may_be_in_days() {
    assert_eq!(options("volume-trash: 7d", "").volume_trash.as_secs(), 7 * 24 * 3600);
}

#[test]
fn drop_ins_replace_or_append_and_flags_win() {
    let files: [(&str, &[u8]); 7] = [
        ("c.yaml", b"port: 1\nmtu: 1400\nvxlan: yes\ntls-san: [a]\nnode-label: {a: b}\nnode-name: x\ndisable: dns"),
        ("c.yaml.d/10.yaml", b"port: 2\ntls-san+: b\nnode-label: [c=d]\nnode-name:\n"),
        ("c.yaml.d/20.yml", b"---\ntls-san+: ['c, d']\ndisable: []\n---\n"),
        ("c.yaml.d/30.yaml", b"# nothing\n"),
        ("c.yaml.d/10.yaml~", b"port: 3"),
        ("c.yaml.d/10.yaml.dpkg-old", b"port: 4"),
        ("c.yaml.d/.#10.yaml", b"port: 5"),
    ];
    let options = parse_with(&files, "--mtu 1300").unwrap().options;
    assert_eq!((options.port, options.node.mtu, options.node.vxlan), (2, Some(1300), Some(true)));
    assert_eq!((options.tls_san.join(" "), options.node.parts.node_label.join(" ")), ("a b c d".into(), "c=d".into()));
    assert_eq!((options.node.node_name, options.parts.built_ins.disable), (None, Some(Vec::new())));
    let flags = parse_with(&files, "--tls-san z --disable proxy").unwrap().options;
    assert_eq!((flags.tls_san, flags.parts.built_ins.disable), (vec!["z".into()], Some(vec![BuiltIn::Proxy])));
}

#[test]
fn files_from_windows_read_like_clean_ones() {
    let text = "\u{feff}port: 7\r\n\r\ntls-san:\r\n  - a\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [text.as_bytes(), &utf16] {
        let options = parse_with(&[("c.yaml", content)], "").unwrap().options;
        assert_eq!((options.port, options.tls_san), (7, vec!["a".into()]));
    }
}

#[test]
fn subcommands_get_the_keys_that_they_have() {
    let files: [(&str, &[u8]); 1] = [("c.yaml", b"data-dir: /srv/rudder\nport: 7\ntoken: a")];
    let line = parse_with(&files, "token --ttl 1h").unwrap();
    assert!(matches!(line.command, Some(Command::Token(token)) if token.data.data_dir == Path::new("/srv/rudder")));
    let line = parse_with(&files, "reset").unwrap();
    assert!(
        matches!(line.command, Some(Command::Reset(reset)) if reset.cluster.node.data.data_dir == Path::new("/srv/rudder"))
    );
    assert!(parse_with(&[], "token").unwrap_err().starts_with("c.yaml: No such file"));
}

#[test]
fn a_broken_file_stops_other_commands_only_if_it_may_concern_them() {
    let broken = b"data-dir: /srv/rudder\nport: none\nregistries: /nonexistent\nnode-label: [a=-b]\netcd-cafile: /a";
    let Some(Command::Reset(reset)) = parse_with(&[("c.yaml", broken)], "reset").unwrap().command else { panic!() };
    assert_eq!(reset.cluster.node.data.data_dir, Path::new("/srv/rudder"));
    parts::kubelet_options(&reset.cluster.node, Vec::new()).unwrap();
    #[cfg(feature = "embedded-store")]
    parse_with(&[("c.yaml", broken)], "restore").unwrap();

    for text in ["datadir: /srv/rudder", "data-dir: srv", "data-dir: '/srv"] {
        let files = [("c.yaml", text.as_bytes())];
        assert!(parse_with(&files, "reset").unwrap_err().contains("--config /dev/null"), "{text}");
        for help in ["--help", "reset --help", "member remove --help"] {
            assert!(parse_with(&files, help).unwrap_err().contains("Usage: rudder"), "{help}");
        }
    }
    parse_from(["rudder", "reset", "--config", "/dev/null"].map(OsString::from).into()).map(drop).unwrap();
}

#[test]
fn a_server_in_the_file_makes_the_machine_join() {
    let files: [(&str, &[u8]); 2] =
        [("c.yaml", b"server: https://a:1\ntoken-file: DIR/token"), ("token", b"\"secret\"\r\n")];
    let joined = |arguments| match parse_with(&files, arguments).unwrap().command {
        Some(Command::Join(join)) => (join.server, join.token.unwrap(), join.foreground),
        other => panic!("{other:?}"),
    };
    assert_eq!(joined("--mtu 1400"), ("https://a:1".into(), "secret".into(), true));
    assert_eq!(joined("join"), ("https://a:1".into(), "secret".into(), false));
    assert_eq!(joined("join b --token other"), ("b".into(), "other".into(), false));
    let listed = parse_with(&[("c.yaml", b"server: [a, 'fd00::2']")], "").unwrap().command;
    assert!(matches!(listed, Some(Command::Join(join)) if join.server == "a,fd00::2"));
    // These words are no server's address.
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("c.yaml");
    fs::write(&path, "server: https://a:1").unwrap();
    for word in ["reset", "rest"] {
        let arguments = vec!["rudder".into(), "--config".into(), path.clone().into(), word.into()];
        assert!(parse_from(arguments).is_err(), "{word}");
    }
}

#[test]
fn check_config_needs_the_token_file_until_the_machine_has_joined() {
    let config: (&str, &[u8]) = ("c.yaml", b"server: https://a:1\ntoken-file: DIR/token\ndata-dir: DIR");
    let error = parse_with(&[config], "check-config").unwrap_err();
    assert!(error.starts_with("token-file: token: No such file"), "{error}");
    assert!(parse_with(&[config, ("token", b"")], "check-config").unwrap_err().contains("token"));
    parse_with(&[config, ("node.conf", b"")], "check-config").unwrap();
}

#[test]
fn a_file_of_settings_has_a_size_limit() {
    let error = parse_with(&[("c.yaml", &vec![b'\n'; 11 << 20])], "check-config").unwrap_err();
    assert_eq!(error, "c.yaml: the file is larger than 10 MiB");
}

#[test]
fn settings_reach_the_parts() {
    let options = options(
        "feature-gates: {MutatingAdmissionPolicy: true}
apiserver-arg:
  oidc-issuer-url: https://issuer.example
  oidc-client-id: my client
  tls-cipher-suites: [TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305, TLS_AES_128_GCM_SHA256]
  tls-curve-preferences: [29]
  enable-admission-plugins: [AlwaysPullImages, DenyServiceExternalIPs]
proxy-arg: [masquerade-all]
kubelet-arg: [max-pods=9]
kubelet-config: {maxPods: 7, evictionHard: {memory.available: 1Gi}, crashLoopBackOff: {maxContainerRestartPeriod: 9s}}
node-label: [tier=db]
node-taint: ['dedicated=db:NoSchedule']",
        "",
    );
    let server = parts::api_server_config(&options).unwrap();
    assert_eq!(server.jwt_issuers[0]["issuer"]["audiences"][0], "my client");
    assert_eq!((server.plugins.len(), server.features), (3, vec![("MutatingAdmissionPolicy".into(), true)]));
    assert_eq!(server.plugins[0], ("PodSecurityByAuthor".into(), true));
    assert!(server.node_restriction && server.bootstrap_tokens && server.allow_privileged);
    assert!(parts::proxy_options(&options.node.parts.proxy_arg, "a").unwrap().masquerade_all);
    let kubelet = parts::kubelet_options(&options.node, Vec::new()).unwrap();
    assert_eq!((kubelet.max_pods, kubelet.restart_longest.as_secs(), kubelet.fail_swap_on), (9, 9, false));
    assert_eq!(kubelet.document["evictionHard"], serde_json::json!({"memory.available": "1Gi"}));
    assert_eq!((&*kubelet.node_labels["tier"], &kubelet.node_taints[0]["key"]), ("db", &"dedicated".into()));
}

#[test]
fn only_events_can_leave_an_external_store() {
    let error = |config: &[u8]| parse_with(&[("c.yaml", config)], "").unwrap_err();
    let embedded = error(b"apiserver-arg: ['etcd-servers-overrides=/events#http://b:2379']");
    assert!(embedded.contains("it needs an external store"), "{embedded}");
    let secrets =
        error(b"etcd-servers: http://a:2379\napiserver-arg: ['etcd-servers-overrides=/secrets#http://b:2379']");
    assert!(secrets.contains("only /events can have a store of its own"), "{secrets}");
}

#[test]
fn an_empty_url_in_a_store_override_names_the_setting() {
    for urls in ["", "http://b:2379;", "http://b:2379; ;http://c:2379"] {
        let config = format!("etcd-servers: http://a:2379\napiserver-arg: ['etcd-servers-overrides=/events#{urls}']");
        let error = parse_with(&[("c.yaml", config.as_bytes())], "").unwrap_err();
        assert!(error.contains("etcd-servers-overrides") && error.contains("group/resource#url;url"), "{error}");
    }
}

#[test]
fn the_wireguard_flag_has_three_states() {
    let states = ["", "--wireguard", "--wireguard=false"].map(|flag| options("", flag).parts.wireguard.wireguard);
    assert_eq!(states, [None, Some(true), Some(false)]);
}

#[test]
fn without_settings_the_parts_have_their_libraries_defaults() {
    let options = options("", "");
    let proxy = parts::proxy_options(&options.node.parts.proxy_arg, "a").unwrap();
    assert_eq!(format!("{proxy:?}"), format!("{:?}", network::services::Options::new("a")));
    let server = parts::api_server_config(&options).unwrap();
    assert!(matches!(
        server.authorization[..],
        [apiserver::AuthorizationMode::Node, apiserver::AuthorizationMode::Rbac]
    ));
    assert_eq!(server.anonymous, None);
}

#[test]
fn flags_that_need_others_and_files_that_flags_name_are_located() {
    let error = parse_with(&[("c.yaml", b"etcd-cafile: /a")], "").unwrap_err();
    assert!(error.contains("--etcd-servers") && error.ends_with("(etcd-cafile is set at c.yaml:1)"), "{error}");
    let config = b"apiserver-arg:\n  audit-log-path: /a\n  audit-policy-file: DIR/p.yaml";
    let error = parse_with(&[("c.yaml", config), ("p.yaml", b"rules:\n- level: None\n  user: [a]")], "").unwrap_err();
    assert!(
        error.starts_with(r#"c.yaml:3: apiserver-arg audit-policy-file: p.yaml:3: rules: unknown key "user""#),
        "{error}"
    );
}

#[test]
fn a_mistake_on_the_command_line_is_not_blamed_on_the_file() {
    for arguments in ["why --from a", "why pod/a --from a --to b"] {
        let error = parse_with(&[("c.yaml", b"data-dir: /a")], arguments).unwrap_err();
        assert!(error.contains("Usage:") && !error.contains("is set at"), "{arguments}: {error}");
    }
}

#[test]
fn mistakes_are_named_with_file_and_line() {
    let cases = [
        ("tls-sans: [a]", r#"2: unknown key "tls-sans"; the nearest valid one is "tls-san""#),
        ("kube-apiserver-arg: []", r#"2: unknown key "kube-apiserver-arg"; the nearest valid one is "apiserver-arg""#),
        ("dataDir: /a", r#"2: unknown key "dataDir"; the nearest valid one is "data-dir""#),
        ("port: 1\nport: 2", r#"3: "port" is already set in line 2"#),
        ("port: 70000", "2: port: invalid value: 70000 is not in"),
        ("port: [1]", "2: port: expected a single value, found a list"),
        ("port+: 1", "2: port has a single value"),
        ("vxlan: maybe", "2: vxlan: unknown value \"maybe\""),
        ("data-dir: data", "2: data-dir: expected an absolute path"),
        ("tls-san: {a: b}", "2: tls-san: expected a list, found a mapping"),
        ("apiserver-arg:\n\tevent-ttl: 2h", "3: tabs"),
        ("port: 1\n---\nmtu: 2", "4: the file has a second document"),
        ("token hunter2", "2: the configuration: expected lines of the form"),
        ("token: hunter2", "2: token is for joining a cluster: set server too"),
        ("apiserver-arg: [feature-gates=Nope=true]", "2: apiserver-arg feature-gates: unknown feature gate"),
        ("apiserver-arg: [encryption-provider-config=/nonexistent]", "2: apiserver-arg encryption-provider-config: "),
        ("token: [hunter2]", "2: token: expected a single value"),
        ("token: 'hunter2", "3: "),
        ("disable:\n- dns\n- metric", r#"4: disable: unknown value "metric"; the nearest valid one is "metrics""#),
        (
            "apiserver-arg:\n- v=2\n- oidc-isuer-url=a",
            r#"4: apiserver-arg: unknown flag "oidc-isuer-url"; the nearest valid one is "oidc-issuer-url""#,
        ),
        ("apiserver-arg:\n  v: 2\n  event-ttl: soon", "4: apiserver-arg event-ttl: invalid argument"),
        ("apiserver-arg:\n- etcd-servers=a", "3: apiserver-arg etcd-servers: Rudder sets this itself"),
        ("apiserver-arg:\n- event-ttl\n- v=2", "3: apiserver-arg event-ttl: expected event-ttl=VALUE"),
        ("apiserver-arg:\n- enable-admission-plugins=Nope\n- v=2", "3: apiserver-arg enable-admission-plugins: "),
        ("apiserver-arg:\n- authentication-config=/nonexistent", "3: apiserver-arg authentication-config: "),
        ("apiserver-arg:\n- authorization-mode=RBAC", "3: apiserver-arg authorization-mode: Rudder's own parts need"),
        ("apiserver-arg:\n- audit-log-path=/a", "3: apiserver-arg audit-log-path: audit-log-path records nothing"),
        ("apiserver-arg:\n- tls-cipher-suites=TLS_AES_128_GCM_SHA257", "3: apiserver-arg tls-cipher-suites: "),
        ("apiserver-arg:\n- tls-curve-preferences=1", "3: apiserver-arg tls-curve-preferences: "),
        ("controller-manager-arg:\n- controllers=*,-jobs", "3: controller-manager-arg controllers: \"jobs\" is not"),
        ("scheduler-arg:\n- config=/nonexistent", "3: scheduler-arg config: "),
        ("proxy-arg:\n- nodeport-addresses=all", "3: proxy-arg nodeport-addresses: "),
        ("kubelet-arg:\n- max-pod=1", r#"3: kubelet-arg: unknown flag "max-pod"; the nearest valid one is "max-pods""#),
        (
            "kubelet-config:\n  maxPod: 1",
            r#"3: kubelet-config: unknown field "maxPod"; the nearest valid one is "maxPods""#,
        ),
        ("kubelet-config:\n  port: 1\n  maxPods: many", "4: kubelet-config: invalid configuration: maxPods: a whole"),
        ("kubelet-config:\n  clusterDNS: [a]", "3: kubelet-config clusterDNS: Rudder sets this itself"),
        (
            "feature-gates:\n  ImageVolumes: true",
            r#"3: feature-gates: unknown feature gate "ImageVolumes"; the nearest valid one is "ImageVolume""#,
        ),
        ("feature-gates:\n  QOSReserved: true", "3: feature-gates QOSReserved: this kubelet does not support"),
        ("node-label:\n- a=b\n- node-role.kubernetes.io/db=", "4: node-label node-role.kubernetes.io/db: "),
        ("node-label:\n- a=-b", "3: node-label a: "),
        ("node-taint:\n- a=b:Never", "3: node-taint a: "),
        ("registries:\n  mirror: {}", r#"3: registries: unknown key "mirror"; the nearest valid one is "mirrors""#),
        #[cfg(feature = "embedded-store")]
        (
            "store-arg:\n- quota-backend-byte=1",
            r#"3: store-arg: unknown flag "quota-backend-byte"; the nearest valid one is "quota-backend-bytes""#,
        ),
        #[cfg(feature = "embedded-store")]
        ("store-arg:\n- metrics=basic\n- quota-backend-bytes=lots", "4: store-arg quota-backend-bytes: "),
        #[cfg(feature = "embedded-store")]
        ("store-arg:\n- experimental-data-dir=/a", "3: store-arg experimental-data-dir: Rudder sets this itself"),
    ];
    let mut wrong = Vec::new();
    for (text, expected) in cases {
        let error =
            parse_with(&[("c.yaml.d/a.yaml", format!("# one\n{text}\n").as_bytes())], "").err().unwrap_or_default();
        if !error.starts_with(&format!("c.yaml.d/a.yaml:{expected}")) || error.contains("hunter2") {
            wrong.push(format!("{text:?}: {error}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
