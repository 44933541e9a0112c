//! `imagePullCredentialsVerificationPolicy`: when a pod must have access to the registry to use an image that is on the
//! node.

use schema::{Object, ObjectExt};

use super::{BadOption, Options, texts};

const POLICY: &str = "/imagePullCredentialsVerificationPolicy";
const ALLOWLIST: &str = "/preloadedImagesVerificationAllowlist";
const ALLOWLISTED: &str = "NeverVerifyAllowlistedImages";
const POLICIES: [&str; 4] = ["NeverVerify", "NeverVerifyPreloadedImages", ALLOWLISTED, "AlwaysVerify"];

/// What the policy says about one image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    Never,
    /// Only if it was pulled with a pod's credentials.
    UnlessPreloaded,
    Always,
}

impl Options {
    /// As upstream, the allowlist is compared with the name as the pod has it, without a default registry.
    pub(crate) fn verification(&self, image: &str) -> Verification {
        let name = without_version(image);
        let matches =
            |pattern: &str| pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix));
        match self.document.text(POLICY) {
            "NeverVerify" => Verification::Never,
            ALLOWLISTED if self.document.items(ALLOWLIST).iter().filter_map(Object::as_str).any(matches) => {
                Verification::Never
            }
            ALLOWLISTED | "AlwaysVerify" => Verification::Always,
            _ => Verification::UnlessPreloaded,
        }
    }
}

pub fn validate(document: &Object) -> Result<(), BadOption> {
    let policy = document.text(POLICY);
    let patterns = texts(document, ALLOWLIST);
    let why = if !POLICIES.contains(&policy) {
        format!("imagePullCredentialsVerificationPolicy is {policy:?}, not one of {POLICIES:?}")
    } else if !patterns.is_empty() && policy != ALLOWLISTED {
        format!("preloadedImagesVerificationAllowlist needs imagePullCredentialsVerificationPolicy: {ALLOWLISTED}")
    } else if let Some(pattern) = patterns.iter().find(|pattern| !is_pattern(pattern)) {
        format!(
            "preloadedImagesVerificationAllowlist: {pattern:?} is neither an image's name without tag and digest, nor \
             a prefix followed by /*"
        )
    } else {
        return Ok(());
    };
    Err(BadOption::Value(why))
}

fn is_pattern(pattern: &str) -> bool {
    let name = pattern.strip_suffix("/*").unwrap_or(pattern);
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-:/[]".contains(character);
    !name.is_empty() && name.chars().all(is_allowed) && without_version(pattern) == pattern
}

fn without_version(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Verification::*, *};

    fn options(policy: &str, allowlist: &[&str]) -> Result<Options, BadOption> {
        let config = json!({"imagePullCredentialsVerificationPolicy": policy, "preloadedImagesVerificationAllowlist": allowlist});
        Options::of(&super::super::Settings::with_config(&config)?)
    }

    #[test]
    fn each_policy_decides_by_the_name() {
        let of_policy = POLICIES.map(|policy| options(policy, &[]).unwrap().verification("app:1"));
        assert_eq!(of_policy, [Never, UnlessPreloaded, Always, Always]);
        let listed = options(ALLOWLISTED, &["r.example:5000/*", "r.example/team/*", "app"]).unwrap();
        for image in ["r.example:5000/a", "r.example/team/a/b:1", "app:1@sha256:a"] {
            assert_eq!(listed.verification(image), Never, "{image}");
        }
        for image in ["r.example/team:1", "r.example/teams/a", "apps", "app:5000/a", "docker.io/library/app"] {
            assert_eq!(listed.verification(image), Always, "{image}");
        }
    }

    #[test]
    fn a_bad_allowlist_is_refused() {
        assert!(options("AlwaysVerify", &["app"]).unwrap_err().to_string().contains(ALLOWLISTED));
        for pattern in ["", "*", "/*", "app*", "*/app/*", " app", "app:1", "app@sha256:a"] {
            let error = options(ALLOWLISTED, &[pattern]).unwrap_err().to_string();
            assert!(error.contains(&format!("{pattern:?}")), "{error}");
        }
    }
}
