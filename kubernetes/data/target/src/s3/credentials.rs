//! Where the credentials for S3 come from. The first source that is configured counts: a file, keys in the environment,
//! a role that the environment names, the instance's role.

use std::{collections::HashMap, path::PathBuf};

use anyhow::{Context as _, ensure};
use cluster_config::options::backup::StorageOptions;
use object_store::aws::AmazonS3Builder;

/// The variables of a web identity and of the two kinds of container roles. Each set counts only if it is complete,
/// since `object_store` would otherwise ask the instance's metadata service.
const ROLES: [&[&str]; 3] = [
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

/// Gives the builder its credentials. `variable` reads the environment.
pub fn configure(
    mut builder: AmazonS3Builder,
    options: &StorageOptions,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<AmazonS3Builder> {
    let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
    let Some(key) = AccessKey::find(options, variable)? else {
        let role = ROLES.into_iter().find(|names| names.iter().all(|name| variable(name).is_some()));
        ensure!(
            role.is_some() || options.backup_s3_instance_role,
            "S3 needs --backup-s3-credentials-file, credentials in the environment, or --backup-s3-instance-role"
        );
        for name in role.unwrap_or_default().iter().chain(&["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"]) {
            if let Some(value) = variable(name) {
                builder = builder.with_config(name.to_ascii_lowercase().parse()?, value);
            }
        }
        return Ok(builder);
    };
    builder = builder.with_access_key_id(key.id).with_secret_access_key(key.secret);
    Ok(key.session_token.into_iter().fold(builder, AmazonS3Builder::with_token))
}

/// The access key that this process uses, in the format of a credentials file. `None` if it uses a role.
pub fn access_key_text(options: &StorageOptions) -> anyhow::Result<Option<String>> {
    let key = AccessKey::find(options, |name| std::env::var(name).ok().filter(|value| !value.is_empty()))?;
    Ok(key.map(|AccessKey { id, secret, session_token }| {
        let token = session_token.unwrap_or_default();
        format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\nAWS_SESSION_TOKEN={token}\n")
    }))
}

struct AccessKey {
    id: String,
    secret: String,
    session_token: Option<String>,
}

impl AccessKey {
    fn find(options: &StorageOptions, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<Option<Self>> {
        let from_file = |name: &str, file: PathBuf| {
            let text = crate::settings_file::read_text(&file).context(name.to_owned())?;
            Self::parse(&text).with_context(|| format!("{name} {}", file.display()))
        };
        if let Some(file) = &options.backup_s3_credentials_file {
            from_file("--backup-s3-credentials-file", file.clone()).map(Some)
        } else if variable("AWS_ACCESS_KEY_ID").is_some() {
            Self::from_settings(variable).map(Some)
        } else {
            let name = "AWS_SHARED_CREDENTIALS_FILE";
            variable(name).map(|file| from_file(name, file.into())).transpose()
        }
    }

    /// Reads AWS's credentials file, of which the only profile or `default` counts, or a file of variables.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut profiles = HashMap::<&str, HashMap<String, &str>>::new();
        let mut profile = "default";
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let Some(name) = line.strip_prefix('[') {
                profile = name.trim_end_matches(']').trim();
            } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
                let value = value.trim().trim_matches(['"', '\'']);
                profiles.entry(profile).or_default().insert(name.trim().to_ascii_uppercase(), value);
            }
        }
        ensure!(profiles.len() < 2 || profiles.contains_key("default"), "none of its profiles is [default]");
        let settings = profiles.get("default").or(profiles.values().next());
        Self::from_settings(|name| Some((*settings?.get(name)?).to_owned()))
    }

    fn from_settings(get: impl Fn(&str) -> Option<String>) -> anyhow::Result<Self> {
        let get =
            |name: &str| get(name).filter(|value| !value.is_empty()).with_context(|| format!("{name} is missing"));
        let id = get("AWS_ACCESS_KEY_ID")?;
        let secret = get("AWS_SECRET_ACCESS_KEY")?;
        let session_token = get("AWS_SESSION_TOKEN").ok();
        // `object_store` panics on a value that cannot be in a header.
        let is_valid = session_token.iter().chain([&id]).all(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
        ensure!(is_valid, "the S3 credentials contain an invalid character");
        Ok(Self { id, secret, session_token })
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey as Key;

    use super::*;
    use crate::testing::options;

    #[test]
    fn the_default_profile_of_a_file_counts() {
        let file = "[other]\r\naws_access_key_id = wrong\r\n\r\n[default]\r\n# a comment\r\n\
                    aws_access_key_id = id\r\nexport AWS_SECRET_ACCESS_KEY='se/cret'\r\n";
        let key = AccessKey::parse(file).unwrap();
        assert_eq!((&*key.id, &*key.secret, key.session_token), ("id", "se/cret", None));
        assert!(AccessKey::parse("aws_access_key_id=a\u{1}\naws_secret_access_key=b").is_err());
    }

    /// No client is built, so nothing is contacted.
    #[test]
    fn a_source_counts_only_if_it_is_complete() {
        let configure = |names: &[&str]| {
            configure(AmazonS3Builder::new(), &options(&[]), |name| names.contains(&name).then(|| name.to_owned()))
        };
        for incomplete in [&[][..], &["AWS_ACCESS_KEY_ID"], &["AWS_ROLE_ARN"], &["AWS_CONTAINER_CREDENTIALS_FULL_URI"]]
        {
            assert!(configure(incomplete).is_err(), "{incomplete:?}");
        }
        let keys: &[&str] = &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        let session: &[&str] = &[ROLES[0], &["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"]].concat();
        for names in ROLES.into_iter().chain([keys, session]) {
            let builder = configure(names).unwrap();
            for name in names {
                let key: Key = name.to_ascii_lowercase().parse().unwrap();
                assert_eq!(builder.get_config_value(&key).as_deref(), Some(*name));
            }
        }
    }
}
