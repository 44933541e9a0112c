//! A namespace's Pod Security policy: a level and a version for each of the enforce, audit and warn modes.

use std::fmt;

use schema::{Object, ObjectExt};

use crate::api::Cause;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// The Kubernetes minor version whose checks apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Minor(u32),
    Latest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mode {
    pub level: Level,
    pub version: Version,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Mode,
    pub audit: Mode,
    pub warn: Mode,
}

pub const PREFIX: &str = "pod-security.kubernetes.io/";
const PRIVILEGED: Mode = Mode { level: Level::Privileged, version: Version::Latest };

impl Level {
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.level.as_str())?;
        match self.version {
            Version::Latest => f.write_str("latest"),
            Version::Minor(minor) => write!(f, "v1.{minor}"),
        }
    }
}

pub fn level(text: &str) -> Result<Level, &'static str> {
    match text {
        "privileged" => Ok(Level::Privileged),
        "baseline" => Ok(Level::Baseline),
        "restricted" => Ok(Level::Restricted),
        _ => Err("must be one of privileged, baseline, restricted"),
    }
}

pub fn version(text: &str) -> Result<Version, &'static str> {
    if text == "latest" {
        return Ok(Version::Latest);
    }
    let minor = text.strip_prefix("v1.").filter(|minor| *minor == "0" || !minor.starts_with(['0', '+']));
    minor.and_then(|minor| minor.parse().ok()).map(Version::Minor).ok_or("must be \"latest\" or \"v1.x\"")
}

impl Default for Policy {
    fn default() -> Policy {
        Policy { enforce: PRIVILEGED, audit: PRIVILEGED, warn: PRIVILEGED }
    }
}

impl Policy {
    pub(crate) fn is_fully_privileged(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|mode| mode.level == Level::Privileged)
    }

    /// Parses a namespace's labels into a policy and validation errors. An invalid enforce level counts as
    /// `restricted`, an invalid audit or warn level as `privileged`.
    pub fn of(namespace: &Object, defaults: Policy) -> (Policy, Vec<Cause>) {
        let mut policy = defaults;
        let mut causes: Vec<Cause> = Vec::new();
        let labels = namespace.map("/metadata/labels");
        if !labels.is_some_and(|labels| labels.keys().any(|key| key.starts_with(PREFIX))) {
            return (policy, causes);
        }
        let mut invalid = |key: &str, value: &str, detail: &str| {
            causes.push(Cause {
                reason: "FieldValueInvalid".to_owned(),
                field: format!("metadata.labels[{PREFIX}{key}]"),
                message: format!("Invalid value: {value:?}: {detail}"),
            });
        };
        let label = |key: &str| namespace.label(&format!("{PREFIX}{key}"));
        let mut has_enforce = false;
        for (name, mode, fallback) in [
            ("enforce", &mut policy.enforce, Level::Restricted),
            ("audit", &mut policy.audit, Level::Privileged),
            ("warn", &mut policy.warn, Level::Privileged),
        ] {
            if let Some(text) = label(name) {
                let read = level(text);
                has_enforce |= name == "enforce" && read.is_ok();
                mode.level = read.unwrap_or_else(|detail| {
                    invalid(name, text, detail);
                    fallback
                });
            }
            let key = format!("{name}-version");
            if let Some(text) = label(&key) {
                mode.version = version(text).unwrap_or_else(|detail| {
                    invalid(&key, text, detail);
                    Version::Latest
                });
            }
        }
        // The warn level defaults to the enforce level, so that authors of pod templates learn of violations.
        if has_enforce && label("warn").is_none() && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label("warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, causes)
    }
}
