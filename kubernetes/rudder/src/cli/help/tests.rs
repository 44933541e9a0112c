use super::*;

/// What `rudder ARGUMENTS` prints instead of running.
fn output(arguments: &str) -> String {
    let line = format!("rudder {arguments}");
    terminal::program().try_get_matches_from(line.split_whitespace()).unwrap_err().to_string()
}

/// All visible commands below `command`, as they are typed.
fn paths(command: &Command) -> Vec<String> {
    let mut all = Vec::new();
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        all.push(inner.get_name().to_owned());
        all.extend(paths(inner).iter().map(|path| format!("{} {path}", inner.get_name())));
    }
    all
}

#[test]
fn the_short_help_lists_each_command_once_and_the_long_one_adds_the_settings() {
    let short = output("-h");
    let long = output("--help");
    for name in paths(&program()).iter().filter(|path| !path.contains(' ')) {
        let rows = short.lines().filter(|line| line.starts_with(&format!("  {name}  ")));
        assert_eq!(rows.count(), 1, "{name}: {short}");
    }
    assert!(short.contains("Single components:\n  apiserver") && !short.contains("--etcd-cafile"), "{short}");
    let (_, store) = long.split_once("Store (servers only):").unwrap();
    assert!(store.contains("--etcd-cafile") && store.contains("RUDDER_ETCD_CAFILE"), "{long}");
    assert!(long.lines().all(|line| line.chars().count() <= 80), "{long}");
}

#[test]
fn each_command_has_its_own_help() {
    for path in paths(&program()) {
        let help = output(&format!("help {path}"));
        assert!(help.contains(&format!("Usage: rudder {path}")), "{help}");
    }
    let reset = output("reset --help");
    assert!(reset.contains("--volumes") && !reset.contains("--cluster-cidr"), "{reset}");
}

#[test]
fn a_typo_suggests_the_command() {
    for (typed, meant) in [("joinn", "'join'"), ("kubelett", "'kubelet'"), ("member lst", "'list'")] {
        assert!(output(typed).contains(meant), "{}", output(typed));
    }
}

#[test]
#[cfg(feature = "embedded-store")]
fn the_examples_are_valid_command_lines() {
    for (path, examples) in content::EXAMPLES {
        assert!(output(&format!("{} --help", &path["rudder".len()..])).contains(examples), "{path}");
        for line in examples.lines().filter(|line| line.starts_with("  rudder")) {
            let words = line.split_whitespace().take_while(|word| !word.starts_with('>'));
            if let Err(error) = CommandLine::command().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
        }
    }
}

#[test]
fn each_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    generate::man_pages(directory.path()).unwrap();
    let page = |name: &str| std::fs::read_to_string(directory.path().join(format!("{name}.8"))).unwrap();
    for path in paths(&program()) {
        assert!(page(&format!("rudder-{}", path.replace(' ', "-"))).contains(".SH SYNOPSIS"), "{path}");
    }
    assert!(page("rudder").contains("RUDDER_DATA_DIR") && page("rudder-join").contains(".SH EXAMPLES"));
    assert!(page("rudder-apiserver").contains(r"etcd\-servers") && !page("rudder-apiserver").contains("RUDDER_CONFIG"));
}
