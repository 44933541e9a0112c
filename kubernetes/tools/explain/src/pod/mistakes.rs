//! Mistakes in a pod's spec or image that the kubelet's and the runtime's messages do not name.

use std::path::Path;

use api_types::core::{Container, Pod};

use crate::{Finding, text};

/// The runtime itself needs more than this to start a container.
const MEMORY_BYTES_MIN: i64 = 1 << 20;
/// Where most images look for a program that is given without a directory.
const USUAL_PATH: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// A memory limit such as `128m` or `128` is valid, and means a fraction of a byte, or bytes.
pub fn memory_unit(pod: &Pod) -> Option<Finding> {
    pod.spec.all_containers().find_map(|container| {
        let limit = container.resources.limits.get("memory")?;
        let name = &container.name;
        (!limit.is_zero() && limit.value() < MEMORY_BYTES_MIN).then(|| {
            let cause = format!("The memory limit {limit} of the container {name} is too small for any program.");
            let next = "Write the limit with the unit Mi or Gi. The suffix m means thousandths of a byte.";
            Finding::new("MemoryUnit", cause, next)
        })
    })
}

/// Adds what the messages and log lines among a finding's details usually mean.
pub fn with_hint(finding: Finding) -> Finding {
    let has = |words: &[&str]| finding.details.iter().any(|line| words.iter().all(|word| line.contains(word)));
    let hint = if has(&["exec format error"]) {
        "The program is for another CPU architecture than the node's, or is a script without a #! line."
    } else if has(&["\r", "not found"]) || has(&["\r", "No such file"]) || has(&["$'\\r'"]) {
        "A script has Windows line endings (CRLF). Convert them to LF."
    } else if has(&["| exec ", "no such file or directory"]) {
        "If that file exists, its interpreter does not: it is a script with Windows line endings (CRLF) or a wrong #! \
         line, or a program for another C library."
    } else {
        ""
    };
    finding.with([hint])
}

/// Adds the volume in which a path of an error among a finding's log lines lies.
pub fn with_volume(pod: &Pod, finding: Finding) -> Finding {
    let lines = finding.details.iter().filter_map(|detail| detail.strip_prefix("| "));
    let errors = lines.filter(|line| text::is_error(line));
    let ends_word = |letter: char| letter.is_whitespace() || "\"'`:,()[]".contains(letter);
    let words: Vec<&str> = errors.flat_map(|line| line.split(ends_word)).collect();
    let mounts = pod.spec.all_containers().flat_map(|container| &container.volume_mounts);
    let named = mounts.filter(|it| words.iter().any(|word| Path::new(word).starts_with(it.mount_path.as_str())));
    let hint = named.max_by_key(|it| it.mount_path.len()).map(|it| {
        let name = &it.name;
        let path = &it.mount_path;
        format!("The volume {name} is mounted at {path}. Its own files and permissions replace the image's there.")
    });
    finding.with(hint)
}

/// Names the volume that lies where the runtime has not found the container's program.
pub fn hidden_program(container: &Container, message: &str) -> Option<String> {
    if !message.to_lowercase().contains("no such file") && !message.contains("not found") {
        return None;
    }
    // The first is runc's wording, the second crun's.
    let program =
        text::between(message, "exec: \"", '"').or_else(|| text::between(message, "executable file `", '`'))?;
    let path = Path::new(container.working_dir.as_str()).join(program);
    let covers = |directory: &str| match program.contains('/') {
        true => path.starts_with(directory),
        false => USUAL_PATH.iter().any(|usual| Path::new(usual).starts_with(directory)),
    };
    let mounts = container.volume_mounts.iter().filter(|it| covers(it.mount_path.as_str()));
    let mount = mounts.max_by_key(|it| it.mount_path.len())?;
    Some(format!(
        "The volume {} is mounted at {} and hides the image's files there. If {program} is one of them, mount the \
         volume elsewhere, or only its files with subPath.",
        mount.name, mount.mount_path
    ))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_memory_limit_without_a_real_unit_is_named() {
        for (limit, is_mistake) in [("128m", true), ("512", true), ("128Mi", false), ("128M", false), ("0", false)] {
            let container = json!({"name": "main", "resources": {"limits": {"memory": limit}}});
            let pod = Pod::from_json(&json!({"spec": {"containers": [container]}})).unwrap();
            assert_eq!(memory_unit(&pod).is_some_and(|finding| finding.cause.contains(limit)), is_mistake, "{limit}");
        }
    }

    #[test]
    fn a_script_with_windows_line_endings_is_recognized() {
        let hint = |line: &str| with_hint(Finding::new("CrashLoop", "", "").with([line])).details.get(1).cloned();
        for line in ["| exec /run.sh: no such file or directory", "| /run.sh: line 2: \r: not found"] {
            assert!(hint(line).unwrap().contains("CRLF"), "{line}");
        }
        assert_eq!(hint("| open /etc/app.conf: no such file or directory"), None);
    }

    #[test]
    fn a_path_in_an_error_leads_to_its_volume() {
        let mounts = json!([{"name": "outer", "mountPath": "/srv/"}, {"name": "inner", "mountPath": "/srv/www"}]);
        let pod = Pod::from_json(&json!({"spec": {"containers": [{"volumeMounts": mounts}]}})).unwrap();
        let hint = |line: &str| with_volume(&pod, Finding::new("", "", "").with([line])).details.get(1).cloned();
        assert!(hint("| open() \"/srv/www/index.html\" failed").unwrap().starts_with("The volume inner "));
        assert!(hint("| mkdir /srv/www2: permission denied").unwrap().starts_with("The volume outer "));
        assert_eq!([hint("| serving /srv/www"), hint("| cannot open /etc/srv/www")], [None, None]);
    }

    #[test]
    fn a_volume_over_a_missing_program_is_named() {
        let is_named = |mount: &str, program: &str, error: &str| {
            let container = json!({"workingDir": "/app", "volumeMounts": [{"name": "files", "mountPath": mount}]});
            let message = format!("unable to start container process: exec: \"{program}\": {error}");
            hidden_program(&Container::from_json(&container).unwrap(), &message).is_some()
        };
        let missing = "no such file or directory";
        let unlisted = "executable file not found in $PATH";
        assert!(is_named("/usr/sbin", "/usr/sbin/nginx", missing) && is_named("/app", "./run", missing));
        assert!(is_named("/usr/sbin", "nginx", unlisted) && !is_named("/app", "nginx", unlisted));
        assert!(!is_named("/app", "/apps/run", missing) && !is_named("/app", "/app/run", "permission denied"));
    }
}
