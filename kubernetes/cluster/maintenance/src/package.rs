//! The files of a release. Their names say what they are, so a server can tell it of a kind that it cannot open.

use std::fmt;

use anyhow::Context as _;
use semver::Version;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Format {
    #[default]
    Deb,
    Rpm,
    Archive,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Package {
    pub format: Format,
    /// As a Node names it: `amd64` or `arm64`.
    pub architecture: String,
    pub sha256: String,
    pub bytes: u64,
}

/// What the name of a file says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub format: Format,
    pub architecture: &'static str,
    pub version: Version,
}

const ENDINGS: [(&str, Format, &str); 6] = [
    ("_amd64.deb", Format::Deb, "amd64"),
    ("_arm64.deb", Format::Deb, "arm64"),
    (".x86_64.rpm", Format::Rpm, "amd64"),
    (".aarch64.rpm", Format::Rpm, "arm64"),
    ("-linux-amd64.tar.gz", Format::Archive, "amd64"),
    ("-linux-arm64.tar.gz", Format::Archive, "arm64"),
];

impl Name {
    pub fn parse(name: &str) -> anyhow::Result<Self> {
        let parse = |(ending, format, architecture): (&str, Format, &'static str)| {
            let versions = name.strip_suffix(ending)?.strip_prefix("rudder")?.strip_prefix(['_', '-'])?;
            // The package's revision follows a dash, and a candidate has a tilde in the place of its dash.
            let version = versions.split('-').next()?.replace('~', "-").parse().ok()?;
            Some(Self { format, architecture, version })
        };
        ENDINGS.into_iter().find_map(parse).with_context(|| {
            format!(
                "{name:?} is not the name of a package or an archive of Rudder, such as rudder_0.5.0-1_amd64.deb, \
                 rudder-0.5.0-1.x86_64.rpm or rudder-0.5.0-1-linux-amd64.tar.gz"
            )
        })
    }
}

impl Format {
    /// The name under which a machine keeps its package. The installers go by the ending.
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::Deb => "rudder.deb",
            Self::Rpm => "rudder.rpm",
            Self::Archive => "rudder.tar.gz",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Deb => "Debian package",
            Self::Rpm => "RPM",
            Self::Archive => "archive",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gives_the_format_the_architecture_and_the_version() {
        let read =
            |name| Name::parse(name).map(|name| format!("{} {} {}", name.format, name.architecture, name.version));
        assert_eq!(read("rudder_0.5.0-1+20270108120000.1a2b3c4d_amd64.deb").unwrap(), "Debian package amd64 0.5.0");
        assert_eq!(read("rudder-0.5.0~rc.1-1.20270108.1a2b3c4d.aarch64.rpm").unwrap(), "RPM arm64 0.5.0-rc.1");
        assert_eq!(read("rudder-1.0.2-1-linux-arm64.tar.gz").unwrap(), "archive arm64 1.0.2");
        for other in
            ["pintle_0.5.0-1_amd64.deb", "rudder-0.5.0-1-image-amd64.tar.gz", "rudder.deb", "rudder_x_amd64.deb"]
        {
            assert!(read(other).is_err(), "{other}");
        }
    }
}
