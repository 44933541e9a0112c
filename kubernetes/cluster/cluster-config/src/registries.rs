//! `--registries`: mirrors, credentials and TLS settings, in the format of k3s' `registries.yaml`.
//!
//! Mirrors and TLS settings become containerd's `hosts.toml` files. Credentials are never written to disk: the kubelet
//! passes them with each pull.

use std::{collections::BTreeMap, fmt::Write as _, mem, path::Path};

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;

use crate::{mistakes::Mistakes, options::NodeOptions, yaml::Node};

const HUB: &str = "docker.io";
/// The name under `mirrors` that stands for all other registries.
const ANY: &str = "*";

#[derive(Clone, Default)]
pub struct Registries {
    mirrors: BTreeMap<String, Vec<http::Uri>>,
    /// By host, as lines of `hosts.toml`.
    tls: BTreeMap<String, String>,
    /// The kubelet's share: credentials, and which hosts are mirrors.
    pub images: kubelet::Images,
}

impl Registries {
    pub fn of(options: &NodeOptions) -> anyhow::Result<Self> {
        let Some(document) = &options.parts.registries else { return Ok(Self::default()) };
        let registries = Self::parse(&document.0)?;
        ensure!(
            options.container_runtime_endpoint.is_none() || registries.hosts_files().is_empty(),
            "--registries: with --container-runtime-endpoint, mirrors and tls belong in that runtime's configuration"
        );
        Ok(registries)
    }

    fn parse(document: &Node) -> anyhow::Result<Self> {
        let mut registries = Self::default();
        let [mirrors, configs] = document.fields("registries", ["mirrors", "configs"])?;
        let mut errors = Vec::new();
        for (name, mirror) in mirrors.map_or(Ok(&[][..]), |node| node.entries("mirrors"))? {
            errors.extend(registries.add_mirror(name, mirror).err());
        }
        for (name, config) in configs.map_or(Ok(&[][..]), |node| node.entries("configs"))? {
            errors.extend(registries.add_config(name, config).err());
        }
        Mistakes::check(errors)?;
        Ok(registries)
    }

    fn add_mirror(&mut self, name: &str, mirror: &Node) -> anyhow::Result<()> {
        let registry = if name == ANY { name.to_owned() } else { host(name, mirror)? };
        let [endpoints] = mirror.fields("mirrors", ["endpoint"])?;
        let endpoints = endpoints.map_or(&[][..], Node::items).iter().map(endpoint);
        let mut unique = Vec::new();
        for url in endpoints.collect::<Result<Vec<_>, _>>()? {
            if !unique.contains(&url) {
                unique.push(url);
            }
        }
        self.images = mem::take(&mut self.images).with_mirrors(&registry, unique.iter().map(authority).collect());
        self.mirrors.insert(registry, unique);
        Ok(())
    }

    fn add_config(&mut self, name: &str, config: &Node) -> anyhow::Result<()> {
        let host = host(name, config)?;
        let [auth, tls] = config.fields("configs", ["auth", "tls"])?;
        if let Some(auth) = auth {
            let [username, password, token] = login(auth)?;
            self.images = mem::take(&mut self.images).with_login(&host, &username, &password, &token);
        }
        if let Some(tls) = tls {
            self.tls.insert(host, tls_lines(tls)?);
        }
        Ok(())
    }

    /// The content of each `hosts.toml`, by the name of its directory.
    pub fn hosts_files(&self) -> BTreeMap<String, String> {
        let tls = |host: &str| self.tls.get(host).map_or("", String::as_str);
        let file = |registry: &String| {
            // containerd 1.6 needs the table `host` even if it is empty.
            let mut text = format!("{}\n[host]\n", tls(registry));
            for url in self.mirrors.get(registry).or(self.mirrors.get(ANY)).into_iter().flatten() {
                let _ = writeln!(text, "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]", json!(url.to_string()));
                if !["", "/v2"].contains(&url.path().trim_end_matches('/')) {
                    text.push_str("override_path = true\n");
                }
                text.push_str(tls(&authority(url)));
            }
            (if registry == ANY { "_default".to_owned() } else { registry.clone() }, text)
        };
        self.mirrors.keys().chain(self.tls.keys()).map(file).collect()
    }
}

/// Checks a registry's name, which becomes the name of a directory.
fn host(name: &str, node: &Node) -> anyhow::Result<String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-.:[]".contains(letter);
    let is_host =
        name.chars().all(is_allowed) && !name.starts_with('.') && name.parse::<http::uri::Authority>().is_ok();
    ensure!(is_host, "{}: registries: expected a registry's HOST or HOST:PORT, without https:// or a path", node.place);
    Ok(canonical(name))
}

fn canonical(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if ["index.docker.io", "registry-1.docker.io"].contains(&host.as_str()) { HUB.to_owned() } else { host }
}

fn authority(url: &http::Uri) -> String {
    canonical(url.authority().map_or("", http::uri::Authority::as_str))
}

fn endpoint(node: &Node) -> anyhow::Result<http::Uri> {
    let text = node.text("endpoint")?;
    ensure!(!text.contains('@'), "{}: endpoint: credentials belong under configs, not in the URL", node.place);
    let url = if text.contains("://") { text.parse() } else { format!("https://{text}").parse::<http::Uri>() };
    let url = url.ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none());
    let url = url.and_then(|url| {
        let host = url.authority()?.as_str().to_ascii_lowercase();
        format!("{}://{host}{}", url.scheme_str()?, url.path()).parse().ok()
    });
    url.with_context(|| format!("{}: endpoint: expected a URL such as https://mirror.example.org", node.place))
}

/// The user name, the password and the identity token.
fn login(auth: &Node) -> anyhow::Result<[String; 3]> {
    let fields = auth.fields("auth", ["username", "password", "auth", "identity_token"])?;
    let [username, password, encoded, token] = fields.map(|field| field.map(|node| node.text("auth")).transpose());
    match (username?, password?, encoded?, token?) {
        (Some(username), Some(password), None, None) => Ok([username, password, ""].map(str::to_owned)),
        (None, None, None, Some(token)) => Ok(["", "", token].map(str::to_owned)),
        (None, None, Some(encoded), None) => {
            let decoded = BASE64_STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let pair = decoded.as_deref().and_then(|text| text.split_once(':'));
            let (username, password) =
                pair.with_context(|| format!("{}: auth: not base64 of user:password", auth.place))?;
            Ok([username, password, ""].map(str::to_owned))
        }
        _ => bail!("{}: auth: expected username and password, or auth, or identity_token", auth.place),
    }
}

fn tls_lines(tls: &Node) -> anyhow::Result<String> {
    let [ca, certificate, key, skip] =
        tls.fields("tls", ["ca_file", "cert_file", "key_file", "insecure_skip_verify"])?;
    // A JSON string is a TOML string too.
    let file = |node: &Node| {
        let path = Path::new(node.text("tls")?);
        let place = &node.place;
        let shown = path.display();
        // Other text is not repeated, since it may be a key that was pasted in.
        ensure!(path.is_absolute(), "{place}: tls: expected the absolute path of a file");
        let metadata = path.metadata().map_err(|error| anyhow!("{place}: tls: cannot open {shown}: {error}"))?;
        ensure!(metadata.is_file(), "{place}: tls: {shown} is not a file");
        Ok(json!(path))
    };
    let mut lines = String::new();
    if let Some(ca) = ca {
        writeln!(lines, "ca = {}", file(ca)?)?;
    }
    match (certificate, key) {
        (Some(certificate), Some(key)) => writeln!(lines, "client = [[{}, {}]]", file(certificate)?, file(key)?)?,
        (None, None) => {}
        _ => bail!("{}: tls: cert_file and key_file belong together", tls.place),
    }
    if skip.map(|skip| skip.boolean("insecure_skip_verify")).transpose()? == Some(true) {
        lines.push_str("skip_verify = true\n");
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Registries> {
        Registries::parse(&crate::yaml::parse("r.yaml", text)?)
    }

    #[test]
    fn hosts_files_have_mirrors_and_tls_but_no_credentials() {
        let text = "mirrors: {index.docker.io: {endpoint: ['Cache:5000', 'http://other/v2/hub']}}\n\
                    configs: {'cache:5000': {auth: {username: u, password: hunter2}, tls: {insecure_skip_verify: 1}}}";
        let files = parse(text).unwrap().hosts_files();
        assert_eq!(files.keys().collect::<Vec<_>>(), ["cache:5000", "docker.io"]);
        let expected = r#"
[host]

[host."https://cache:5000/"]
capabilities = ["pull", "resolve"]
skip_verify = true

[host."http://other/v2/hub"]
capabilities = ["pull", "resolve"]
override_path = true
"#;
        assert_eq!(files["docker.io"], expected);
        assert_eq!(files["cache:5000"], "skip_verify = true\n\n[host]\n");
    }

    #[test]
    fn mistakes_are_named_without_the_password() {
        for (text, expected) in [
            ("configs:\n  a:\n    auth: {username: u, pasword: hunter2}", "r.yaml:3: auth: unknown key \"pasword\""),
            ("configs:\n  a:\n    auth: {username: u, password:hunter2}", "r.yaml:3: auth: unknown key \"password…\""),
            ("configs:\n  a:\n    auth: {password: hunter2}", "r.yaml:3: auth: expected username and password"),
            ("mirrors:\n  a:\n    endpoint:\n    - https://u:hunter2@b", "r.yaml:4: endpoint: credentials belong"),
            ("mirrors:\n  ../etc: {endpoint: [b]}", "r.yaml:2: registries: expected a registry's HOST"),
            ("mirrors:\n  a: {endpoint: ['ftp://b']}", "r.yaml:2: endpoint: expected a URL"),
            ("configs:\n  a:\n    tls: {ca_file: /no/ca.crt}", "r.yaml:3: tls: cannot open /no/ca.crt: No such file"),
            ("configs:\n  a:\n    tls: {ca_file: /}", "r.yaml:3: tls: / is not a file"),
            ("configs:\n  a:\n    tls: {cert_file: hunter2, key_file: b}", "r.yaml:3: tls: expected the absolute path"),
        ] {
            let error = parse(text).err().unwrap().to_string();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
