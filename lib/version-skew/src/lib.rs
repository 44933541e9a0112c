//! Which releases may run in one cluster: this one, the one before it and the one after it. Patch numbers do not count.
//!
//! A program that starts asks its peers for their versions, and passes each answer to [`check`]. Only a peer that
//! answers counts, so a stopped cluster may skip releases, and a dead machine locks nobody out.

use std::fmt;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The release before this one. It is not derived from [`VERSION`], which may still be that release's during the
/// development of the next, and which does not tell what came before an `X.0`.
const PREVIOUS: Release = Release { major: 0, minor: 4 };

/// A peer that this program must not run beside.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skew {
    #[error(
        "{peer} runs {version}, which is too old for this program ({VERSION}): a running cluster upgrades one release \
         at a time. Bring every machine to release {PREVIOUS} first, or stop the whole cluster and upgrade each \
         machine before it starts again"
    )]
    TooOld { peer: String, version: String },
    #[error(
        "{peer} runs {version}, which is too new for this program ({VERSION}): the machines of a running cluster may \
         be one release apart. Install {version} on this machine, or stop the whole cluster and give all machines the \
         same release"
    )]
    TooNew { peer: String, version: String },
}

/// Refuses a running peer that is more than one release away. `peer` names it in the error, as in "the server at URL".
/// A text that is no version is accepted: no release has sent it, and a start must not fail on a guess.
pub fn check(peer: &str, version: &str) -> Result<(), Skew> {
    let own = Release::parse(VERSION).expect("Cargo accepts only semantic versions");
    Window::new(PREVIOUS, own).check(peer, version)
}

/// A version without its patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// Reads `0.4.0` or `0.4.0+1a2b3c4d`.
    fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Self { major: numbers.next()??, minor: numbers.next()?? })
    }

    /// The two numbers that the next release may get.
    fn successors(self) -> [Self; 2] {
        [Self { minor: self.minor + 1, ..self }, Self { major: self.major + 1, minor: 0 }]
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// The releases that a program runs beside.
struct Window {
    previous: Release,
    own: Release,
}

impl Window {
    /// A build that still has the previous release's version counts as the next release.
    fn new(previous: Release, own: Release) -> Self {
        let [next, _] = previous.successors();
        Self { previous, own: own.max(next) }
    }

    fn check(&self, peer: &str, version: &str) -> Result<(), Skew> {
        match Release::parse(version) {
            Some(release) if release < self.previous => {
                Err(Skew::TooOld { peer: peer.into(), version: version.into() })
            }
            Some(release) if release > self.own && !self.own.successors().contains(&release) => {
                Err(Skew::TooNew { peer: peer.into(), version: version.into() })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSIONS: [&str; 11] =
        ["0.1.0", "0.3.9+1a2b", "0.4.0+1a2b", "0.4.7", "0.5.0", "0.6.1", "0.7.0", "0.40.0", "1.0.0", "1.1.0", "1.2.0"];

    fn release(version: &str) -> Release {
        Release::parse(version).unwrap()
    }

    fn accepted(previous: &str, own: &str) -> Vec<&'static str> {
        let window = Window::new(release(previous), release(own));
        VERSIONS.into_iter().filter(|version| window.check("a", version).is_ok()).collect()
    }

    #[test]
    fn only_neighbouring_releases_are_accepted_before_and_after_the_version_is_raised() {
        for own in ["0.4.0", "0.5.0", "0.5.3"] {
            assert_eq!(accepted("0.4", own), ["0.4.0+1a2b", "0.4.7", "0.5.0", "0.6.1", "1.0.0"], "{own}");
        }
    }

    #[test]
    fn a_major_release_runs_beside_the_last_minor_one() {
        assert_eq!(accepted("0.40", "1.0.0"), ["0.40.0", "1.0.0", "1.1.0"]);
    }

    #[test]
    fn a_text_that_is_no_version_refuses_no_start() {
        for text in ["", "0", "unknown", "v0.1.0"] {
            assert_eq!(check("a", text), Ok(()), "{text}");
        }
    }

    #[test]
    fn a_refusal_names_the_peer_both_versions_and_the_way_out() {
        for (version, way_out) in [("0.1.0", format!("release {PREVIOUS} first")), ("99.1.0", "Install 99.1.0".into())]
        {
            let message = check("the node a", version).unwrap_err().to_string();
            assert!(message.starts_with(&format!("the node a runs {version}, ")), "{message}");
            assert!(message.contains(&format!("this program ({VERSION})")), "{message}");
            assert!(message.contains(&way_out), "{message}");
        }
    }

    #[test]
    fn the_previous_release_is_raised_with_the_version() {
        let own = release(VERSION);
        assert!(own == PREVIOUS || PREVIOUS.successors().contains(&own), "set PREVIOUS to the release before {own}");
    }
}
