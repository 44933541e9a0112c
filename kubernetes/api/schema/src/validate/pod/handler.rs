//! Validation of probes, lifecycle hooks and container restart rules.

use serde_json::Value;

use crate::validate::at::At;
use crate::validate::formats;

pub fn probes(container: At<'_>, grace: At<'_>) {
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let probe = container.at(name);
        if !probe.is_set() {
            continue;
        }
        handler(probe, &["exec", "httpGet", "tcpSocket", "grpc"], grace);
        for number in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
        {
            probe.at(number).not_negative();
        }
        let own_grace = probe.at("terminationGracePeriodSeconds");
        if own_grace.is_set() && own_grace.int() <= 0 {
            own_grace.invalid("must be greater than 0");
        }
        if name == "readinessProbe" {
            if own_grace.is_set() {
                own_grace.invalid("must not be set for readinessProbes");
            }
        } else if probe.at("successThreshold").int() != 1 {
            probe.at("successThreshold").invalid_as(probe.at("successThreshold").int(), "must be 1");
        }
    }
}

fn handler(at: At<'_>, kinds: &[&'static str], grace: At<'_>) {
    let mut count = 0;
    for kind in kinds {
        let action = at.at(kind);
        if !action.is_set() {
            continue;
        }
        count += 1;
        if count > 1 {
            action.forbidden("may not specify more than 1 handler type");
            continue;
        }
        match *kind {
            "exec" => {
                action.at("command").require();
            }
            "httpGet" => {
                action.at("path").require();
                port(action.at("port"));
                action.at("scheme").one_of(&["HTTP", "HTTPS"]);
                for header in action.at("httpHeaders").items() {
                    let name = header.at("name").text();
                    for error in formats::http_header_name(name) {
                        action.at("httpHeaders").invalid_as(name, &error);
                    }
                }
            }
            "sleep" => {
                let seconds = action.at("seconds").int();
                if grace.is_set() && !(0..=grace.int()).contains(&seconds) {
                    let max = grace.int();
                    let detail = format!("must be non-negative and less than terminationGracePeriodSeconds ({max})");
                    action.invalid_as(seconds, &detail);
                }
            }
            _ => port(action.at("port")),
        }
    }
    if count == 0 {
        at.required("must specify a handler type");
    }
}

/// Validates a port number or name.
pub fn port(at: At<'_>) {
    match at.value {
        Value::String(name) => at.each(formats::port_name(name)),
        _ => at.within(1, 65535),
    }
}

pub fn lifecycle(at: At<'_>, grace: At<'_>, os: At<'_>) {
    for hook in ["postStart", "preStop"] {
        if at.at(hook).is_set() {
            handler(at.at(hook), &["exec", "httpGet", "tcpSocket", "sleep"], grace);
        }
    }
    let signal = at.at("stopSignal");
    if !signal.is_set() {
        return;
    }
    match os.at("name").text() {
        _ if !os.is_set() => signal.forbidden("may not be set for containers with empty `spec.os.name`"),
        "windows" => {
            signal.one_of(&["SIGKILL", "SIGTERM"]);
        }
        "linux" => {
            let mut signals: Vec<String> = SIGNALS.iter().map(|name| format!("SIG{name}")).collect();
            signals.extend((1..=15).map(|at| format!("SIGRTMIN+{at}")));
            signals.extend((1..=14).map(|at| format!("SIGRTMAX-{at}")));
            signals.sort_unstable();
            let signals: Vec<&str> = signals.iter().map(String::as_str).collect();
            signal.one_of(&signals);
        }
        _ => {}
    }
}

const SIGNALS: [&str; 36] = [
    "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT", "KILL", "PIPE", "POLL",
    "PROF", "PWR", "QUIT", "RTMAX", "RTMIN", "SEGV", "STKFLT", "STOP", "SYS", "TERM", "TRAP", "TSTP", "TTIN", "TTOU",
    "URG", "USR1", "USR2", "VTALRM", "WINCH", "XCPU", "XFSZ",
];

/// Validates a container's own `restartPolicy` and `restartPolicyRules`.
pub fn restart_policy(container: At<'_>) {
    let policy = container.at("restartPolicy");
    let rules = container.at("restartPolicyRules");
    if policy.is_set() {
        policy.one_of(&["Always", "Never", "OnFailure"]);
    } else if rules.is_empty() {
        return;
    } else {
        policy.required("must specify restartPolicy when restart rules are used");
    }
    if rules.len() > 20 {
        rules.too_many(20);
    }
    for rule in rules.items() {
        rule.at("action").one_of(&["Restart", "RestartAllContainers"]);
        let codes = rule.at("exitCodes");
        if !codes.is_set() {
            codes.required("must be specified");
            continue;
        }
        codes.at("operator").one_of(&["In", "NotIn"]);
        if codes.at("values").len() > 255 {
            codes.at("values").too_many(255);
        }
    }
}
