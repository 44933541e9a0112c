//! Reads and validates the `CredentialProviderConfig` of `--image-credential-provider-config`.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use schema::{Object, ObjectExt};
use serde::{Deserialize, Serialize};

use super::{BadOption, Options, Settings};
use crate::manifest;

/// The key of the validated providers in [`Options::document`]. `/configz` must not show it: they may have credentials.
pub const KEY: &str = "credentialProviders";
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    pub name: String,
    /// The version of the plugin's requests and responses.
    pub api_version: String,
    pub match_images: Vec<String>,
    pub default_cache_duration: String,
    pub args: Option<Vec<String>>,
    pub env: Option<Vec<Variable>>,
    pub token_attributes: Option<TokenAttributes>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Variable {
    pub name: String,
    #[serde(default)]
    pub value: String,
}

/// With these, the plugin gets a token of the pod's service account.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: CacheType,
    pub require_service_account: bool,
    #[serde(default)]
    pub required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    pub optional_service_account_annotation_keys: Vec<String>,
}

/// Who shares the credentials that a plugin has issued for a token.
#[derive(Deserialize, Serialize, PartialEq, Eq)]
pub enum CacheType {
    Token,
    ServiceAccount,
}

impl Options {
    /// Each provider with the path of its program.
    pub(crate) fn credential_providers(&self) -> Vec<(PathBuf, Provider)> {
        Vec::deserialize(&self.document[KEY]).unwrap_or_default()
    }
}

/// Puts the providers into the document, if any are configured.
pub fn add_to(mut document: Object, settings: &Settings) -> Result<Object, BadOption> {
    let programs = match settings.flag("image-credential-provider-bin-dir") {
        "" => None,
        directory => Some(Path::new(directory)),
    };
    let (config, programs) = match (settings.flag("image-credential-provider-config"), programs) {
        ("", _) => return Ok(document),
        (config, Some(programs)) => (Path::new(config), programs),
        (_, None) => {
            let why = "--image-credential-provider-config needs --image-credential-provider-bin-dir";
            return Err(BadOption::Value(why.into()));
        }
    };
    let mut providers = Vec::new();
    let mut names = HashSet::new();
    for file in files(config).map_err(|error| BadOption::File { path: config.into(), why: error.to_string() })? {
        let bad = |why: String| BadOption::File { path: file.clone(), why };
        for (index, entry) in entries(&file).map_err(bad)?.iter().enumerate() {
            let bad = |why: String| bad(format!("providers[{index}]: {why}"));
            let provider = Provider::deserialize(entry).map_err(|error| bad(error.to_string()))?;
            validate(&provider).map_err(|why| bad(why.into()))?;
            if !names.insert(provider.name.clone()) {
                return Err(bad(format!("duplicate provider name {:?}", provider.name)));
            }
            let program = programs.join(&provider.name);
            if !fs::metadata(&program).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0) {
                return Err(bad(format!("{} is not an executable file", program.display())));
            }
            providers.push((program, provider));
        }
    }
    if providers.is_empty() {
        return Err(BadOption::File { path: config.into(), why: "at least one provider is required".into() });
    }
    document[KEY] = serde_json::json!(providers);
    Ok(document)
}

/// The file itself, or the YAML and JSON files of a directory in the order of their names.
fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| {
        !file.is_dir() && file.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml")
    });
    files.sort();
    Ok(files)
}

fn entries(file: &Path) -> Result<Vec<Object>, String> {
    let bytes = fs::read(file).map_err(|error| error.to_string())?;
    let text = host::text::decode(&bytes).ok_or("the file is not in UTF-8, or in UTF-16 with a byte order mark")?;
    let document =
        manifest::documents(&text).map_err(|error| error.to_string())?.into_iter().next().unwrap_or_default();
    if document["kind"] != "CredentialProviderConfig"
        || !is_version(document.text("/apiVersion"), "kubelet.config.k8s.io/")
    {
        return Err("no CredentialProviderConfig of kubelet.config.k8s.io/v1".into());
    }
    Ok(document.items("/providers").to_vec())
}

fn is_version(api_version: &str, group: &str) -> bool {
    api_version.strip_prefix(group).is_some_and(|version| VERSIONS.contains(&version))
}

fn validate(provider: &Provider) -> Result<(), &'static str> {
    let require = |holds: bool, why| if holds { Ok(()) } else { Err(why) };
    let Provider { name, api_version, match_images, .. } = provider;
    require(
        !name.contains(['/', ' ']) && !["", ".", ".."].contains(&name.as_str()),
        "name must be a file name without spaces",
    )?;
    require(
        is_version(api_version, "credentialprovider.kubelet.k8s.io/"),
        "apiVersion must be credentialprovider.kubelet.k8s.io/v1, v1beta1 or v1alpha1",
    )?;
    require(
        !match_images.is_empty() && match_images.iter().all(|image| !image.is_empty() && !image.contains(' ')),
        "matchImages needs at least one pattern such as *.example.com:5000/path",
    )?;
    require(
        flags::duration(&provider.default_cache_duration).is_some(),
        "defaultCacheDuration must be a duration, as 1m30s",
    )?;
    let Some(token) = &provider.token_attributes else { return Ok(()) };
    let required = &token.required_service_account_annotation_keys;
    let keys: Vec<_> = required.iter().chain(&token.optional_service_account_annotation_keys).collect();
    require(api_version.ends_with("/v1"), "tokenAttributes needs the apiVersion credentialprovider.kubelet.k8s.io/v1")?;
    require(!token.service_account_token_audience.is_empty(), "serviceAccountTokenAudience is required")?;
    require(
        token.require_service_account || required.is_empty(),
        "requiredServiceAccountAnnotationKeys needs requireServiceAccount",
    )?;
    require(keys.iter().collect::<HashSet<_>>().len() == keys.len(), "an annotation key is listed twice")
}

#[cfg(test)]
mod tests {
    use flags::Flags;

    use super::*;

    const CONFIG: &str = "kind: CredentialProviderConfig\napiVersion: kubelet.config.k8s.io/v1\nproviders:\n\
        - name: sh\n  apiVersion: credentialprovider.kubelet.k8s.io/v1\n  matchImages: ['*.example']\n  \
        defaultCacheDuration: 1m\n  env: [{name: KEY, value: hidden}]\n";

    fn options(files: &[&[u8]]) -> Result<Options, BadOption> {
        let directory = tempfile::tempdir().unwrap();
        for (index, bytes) in files.iter().enumerate() {
            fs::write(directory.path().join(format!("{index}.yaml")), bytes).unwrap();
        }
        let config = format!("--image-credential-provider-config={}", directory.path().display());
        Options::from_flags(&Flags::read(&crate::FLAGS, [config, "--image-credential-provider-bin-dir=/bin".into()])?)
    }

    #[test]
    fn providers_are_read_and_not_shown() {
        let utf16 = format!("\u{feff}{}", CONFIG.replace('\n', "\r\n"));
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let options = options(&[&utf16]).unwrap();
        assert_eq!(options.credential_providers()[0].0, Path::new("/bin/sh"));
        assert!(!options.effective_config().to_string().contains("hidden"));
    }

    #[test]
    fn mistakes_are_named() {
        let error = |files: &[&[u8]]| options(files).unwrap_err().to_string();
        assert!(error(&[]).contains("at least one provider"));
        assert!(error(&[CONFIG.as_bytes(), CONFIG.as_bytes()]).contains("1.yaml: providers[0]: duplicate"));
        for (old, new, named) in [
            ("name: sh", "name: ../bin/sh", "name must be"),
            ("name: sh", "name: no-such-plugin", "/bin/no-such-plugin"),
            ("matchImages", "matchImage", "unknown field `matchImage`"),
            ("1m", "-1m", "defaultCacheDuration"),
            ("kubelet.k8s.io/v1", "kubelet.k8s.io/v2", "apiVersion"),
            ("  env:", "  tokenAttributes: {serviceAccountTokenAudience: a}\n  env:", "cacheType"),
            ("CredentialProviderConfig", "Pod", "no CredentialProviderConfig"),
        ] {
            let error = error(&[CONFIG.replace(old, new).as_bytes()]);
            assert!(error.contains(named), "{new}: {error}");
        }
    }
}
