//! The credential plugin (`exec`) of the caller's kubeconfig. The protocol is client.authentication.k8s.io's.

use std::{
    env,
    io::{self, IsTerminal as _},
    os::unix::fs::MetadataExt as _,
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use anyhow::{Context as _, bail, ensure};
use api_client::{Body, BoxError, Client, ClientConfig, ExecPlugin, Service, Token};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{Request, StatusCode};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use time::OffsetDateTime;
use tokio::sync::Mutex;

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];

/// A client with the credentials of one run of the plugin.
struct Login {
    client: Client,
    expires: Option<OffsetDateTime>,
}

/// Runs the plugin now, and again when its credentials have expired or were rejected.
pub fn connect(config: ClientConfig, plugin: ExecPlugin) -> anyhow::Result<Client> {
    let login = Mutex::new(log_in(&config, &plugin)?);
    let shared = Arc::new((config, plugin, login));
    Ok(Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
        let shared = shared.clone();
        async move {
            let mut login = shared.2.lock().await;
            if login.expires.is_some_and(|time| time <= OffsetDateTime::now_utc()) {
                let settings = shared.clone();
                *login = tokio::task::spawn_blocking(move || log_in(&settings.0, &settings.1)).await??;
            }
            let client = login.client.clone();
            drop(login);
            let response = client.send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                shared.2.lock().await.expires = Some(OffsetDateTime::UNIX_EPOCH);
            }
            Ok::<_, BoxError>(response)
        }
    }))))
}

/// For root, fails if another user can change the file, or a directory or link on the way to it.
pub fn check_owners(file: &Path) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    // This also rules out a loop of links.
    file.canonicalize().with_context(|| file.display().to_string())?;
    let mut pending = vec![path::absolute(file)?];
    while let Some(next) = pending.pop() {
        for part in next.ancestors() {
            // Without a trailing slash, a link is not followed.
            let part = part.components().as_path();
            let metadata = part.symlink_metadata().with_context(|| part.display().to_string())?;
            let others_write = if metadata.gid() == 0 { 0o002 } else { 0o022 };
            let is_sticky = metadata.is_dir() && metadata.mode() & 0o1000 != 0;
            ensure!(
                metadata.uid() == 0 && (metadata.is_symlink() || is_sticky || metadata.mode() & others_write == 0),
                "it is not run as root, because another user can change {}. Run the command as that user",
                part.display()
            );
            if metadata.is_symlink() {
                pending.push(part.parent().unwrap_or(part).join(part.read_link()?));
            }
        }
    }
    Ok(())
}

/// A bare name is looked up in PATH, and a relative path starts at the kubeconfig.
fn find_program(name: &str, directory: &Path) -> Option<PathBuf> {
    let directories: Vec<PathBuf> = match name.contains('/') {
        true => vec![directory.to_owned()],
        false => env::split_paths(&env::var_os("PATH")?).filter(|directory| directory.is_absolute()).collect(),
    };
    let is_program = |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0);
    directories.iter().map(|directory| directory.join(name)).find(is_program)
}

fn log_in(config: &ClientConfig, plugin: &ExecPlugin) -> anyhow::Result<Login> {
    let command = plugin.settings.text("/command");
    let credential = run(config, plugin).with_context(|| format!("the credential plugin {command:?}"))?;
    let status = &credential["status"];
    let mut config = config.clone();
    let chain = status.text("/clientCertificateData");
    let key = status.text("/clientKeyData");
    config.token = Some(status.text("/token")).filter(|token| !token.is_empty()).map(|it| Token::Fixed(it.to_owned()));
    if !chain.is_empty() && !key.is_empty() {
        config.trust.identity = Some((chain.as_bytes().to_vec(), key.as_bytes().to_vec()));
    }
    ensure!(
        config.token.is_some() || config.trust.identity.is_some(),
        "the credential plugin {command:?} has printed neither a token nor a certificate with its key"
    );
    Ok(Login { client: config.connect()?, expires: schema::time::parse(status.text("/expirationTimestamp")) })
}

/// Returns the plugin's ExecCredential. No error quotes its output, which may hold a credential.
fn run(config: &ClientConfig, plugin: &ExecPlugin) -> anyhow::Result<Object> {
    let settings = &plugin.settings;
    let version = settings.text("/apiVersion");
    let name = settings.text("/command");
    ensure!(VERSIONS.contains(&version), "its apiVersion must be {}", VERSIONS.join(" or "));
    let is_interactive = settings.text("/interactiveMode") != "Never" && io::stdin().is_terminal();
    ensure!(is_interactive || settings.text("/interactiveMode") != "Always", "it needs a terminal");
    let mut spec = json!({"interactive": is_interactive});
    if settings.flag("/provideClusterInfo") {
        spec["cluster"] = json!({
            "server": config.server,
            "tls-server-name": config.tls_server_name,
            "insecure-skip-tls-verify": config.insecure_skip_tls_verify,
            "certificate-authority-data": config.trust.authorities.as_ref().map(|pem| BASE64_STANDARD.encode(pem)),
            "proxy-url": config.proxy_url,
            "config": plugin.cluster_config,
        });
    }
    let information = json!({"apiVersion": version, "kind": "ExecCredential", "spec": spec});

    let Some(program) = find_program(name, &plugin.directory) else {
        bail!("it is not installed. {}", settings.text("/installHint"));
    };
    check_owners(&program)?;
    let mut command = Command::new(program);
    for argument in settings.items("/args") {
        command.arg(argument.as_str().context("its args must be strings")?);
    }
    command.envs(settings.items("/env").iter().map(|variable| (variable.text("/name"), variable.text("/value"))));
    command.env("KUBERNETES_EXEC_INFO", information.to_string());
    command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() }).stderr(Stdio::inherit());
    let output = command.output()?;
    ensure!(output.status.success(), "it has failed ({})", output.status);
    let credential = serde_json::from_slice::<Object>(&output.stdout).ok();
    let credential = credential.filter(|it| it.text("/kind") == "ExecCredential" && it.text("/apiVersion") == version);
    credential.with_context(|| format!("its output is not an ExecCredential of {version} in JSON"))
}
