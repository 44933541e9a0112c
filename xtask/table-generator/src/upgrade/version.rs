//! A version of Kubernetes.

use std::{fmt, str::FromStr};

use anyhow::{Context, Error, Result};

/// `v1.MINOR.PATCH`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    minor: u8,
    patch: u8,
}

impl Version {
    /// The version without its patch number, as markers and marks write it: `1.30`.
    pub fn release(self) -> String {
        format!("1.{}", self.minor)
    }

    /// Whether a release such as `1.30` is this one or an earlier one.
    pub fn includes(self, release: &str) -> bool {
        let minor = release.strip_prefix("1.").and_then(|minor| minor.parse::<u8>().ok());
        minor.is_none_or(|minor| minor <= self.minor)
    }

    /// The first version of the release before this one.
    pub fn previous(self) -> Self {
        Self { minor: self.minor.saturating_sub(1), patch: 0 }
    }
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (minor, patch) = text.strip_prefix('v').unwrap_or(text).strip_prefix("1.")?.split_once('.')?;
            Some(Self { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
        };
        parse().with_context(|| format!("{text:?} is not a version such as v1.30.2"))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v1.{}.{}", self.minor, self.patch)
    }
}

/// Whether an API version such as `v1` or `v2beta1` is neither alpha nor beta.
pub fn is_stable(api_version: &str) -> bool {
    !api_version.contains("alpha") && !api_version.contains("beta")
}
