//! `rudder kubeconfig`: a client certificate for a further person, signed by the cluster's authority.
//!
//! Kubernetes cannot revoke a certificate, so each has an expiry, and none gets a name whose permissions are built in.

use std::{
    fs::{File, Permissions},
    io::{self, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use api_client::Kubeconfig;
use clap::Args;
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, parse_duration},
};
use credentials::{
    certificates::{self, Authority, KUBELET_CLIENT_USER, Subject},
    kubeconfig,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
const TTL_MIN: Duration = Duration::from_secs(60);
const TTL_MAX: Duration = DAY.saturating_mul(365);
const NAME_BYTES_MAX: usize = 256;
/// The cluster's own users and groups. Their bindings are restored at each start, so they cannot be taken away.
const RESERVED_PREFIXES: [&str; 3] = ["system:", "kubeadm:", "rudder:"];

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The user's name, as role bindings and the audit log show it.
    #[arg(long, value_name = "NAME", value_parser = name)]
    user: String,

    /// A group of the user. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = name)]
    group: Vec<String>,

    /// How long the kubeconfig is valid, as in 8h or 90d. At most 365d.
    #[arg(long, default_value = "30d", value_parser = ttl)]
    ttl: Duration,

    /// The API server's URL as the user reaches it. A DNS name must be in the servers' --tls-san.
    /// [default: that of admin.conf]
    #[arg(long, value_name = "URL", value_parser = url)]
    server: Option<String>,

    /// A new file to write. [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    #[command(flatten)]
    data: DataOptions,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let data_dir = DataDir::at(&options.data.data_dir);
    // Without this file, `Authority::open` would generate a new authority.
    let is_server = data_dir.is_server() && data_dir.pki().join("ca.crt").exists();
    ensure!(is_server, "--data-dir {}: this machine is not a server", data_dir.path().display());
    let server = match &options.server {
        Some(server) => server.clone(),
        None => Kubeconfig::read(&data_dir.admin_conf())?.server,
    };
    let authority = Authority::open(&data_dir.pki(), "ca", "kubernetes")?;
    let groups: Vec<&str> = options.group.iter().map(String::as_str).collect();
    let subject = Subject { user: &options.user, groups: &groups, hosts: &[] };
    let identity = authority.issue_for(&subject, options.ttl.try_into()?)?;
    let (_, expiry) = certificates::validity(str::from_utf8(&identity.certificates)?)?;

    let context = format!("{}@rudder", options.user);
    let text = kubeconfig::with_certificate(&server, authority.certificate(), &context, &options.user, &identity);
    match &options.output {
        Some(path) => write_new(path, &text).with_context(|| format!("--output {}", path.display()))?,
        None => print(&text).context("standard output")?,
    }
    eprintln!(
        "The kubeconfig of {} is valid until {}.\n\
         It has only the permissions that are bound to the user or its groups. To let it edit one namespace:\n  {}\n\
         The certificate cannot be revoked: to end the access earlier, delete the bindings.",
        options.user,
        schema::time::format(expiry),
        grant_command(&options.user)
    );
    Ok(())
}

fn write_new(path: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

/// A shell creates the file of `>FILE` readable for all, so it is made private before it gets the key.
fn print(text: &str) -> io::Result<()> {
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if output.metadata()?.is_file() {
        output.set_permissions(Permissions::from_mode(0o600))?;
    }
    output.write_all(text.as_bytes())
}

fn grant_command(user: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "@.:_-".contains(letter);
    let binding = user.replace(|letter| !is_plain(letter), "-");
    let user = if user.chars().all(is_plain) { user.to_owned() } else { format!("'{}'", user.replace('\'', r"'\''")) };
    format!("kubectl create rolebinding edit-{binding} --clusterrole=edit --user={user} --namespace=default")
}

fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > NAME_BYTES_MAX || text.trim() != text || text.contains(char::is_control) {
        return Err(format!("expected 1 to {NAME_BYTES_MAX} bytes, without control characters or spaces at the ends"));
    }
    let is_reserved = RESERVED_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
        || [kubeconfig::ADMIN_USER, KUBELET_CLIENT_USER].contains(&text);
    if is_reserved {
        return Err("this name is reserved for the cluster, and its permissions could not be taken away again. \
                    Choose another, and bind a role to it, such as cluster-admin"
            .into());
    }
    Ok(text.to_owned())
}

fn ttl(text: &str) -> Result<Duration, &'static str> {
    let ttl = parse_duration(text).ok();
    ttl.filter(|ttl| (TTL_MIN..=TTL_MAX).contains(ttl)).ok_or("expected 1m to 365d, as in 8h or 90d")
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_https =
        |uri: http::Uri| uri.scheme_str() == Some("https") && uri.host().is_some_and(|host| !host.is_empty());
    text.parse().is_ok_and(is_https).then(|| text.to_owned()).ok_or("expected https://HOST:PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_own_names_and_malformed_ones_are_refused() {
        for reserved in
            ["system:masters", "system:node:a", kubeconfig::ADMIN_GROUP, "rudder:network", KUBELET_CLIENT_USER]
        {
            assert!(name(reserved).unwrap_err().contains("reserved"), "{reserved}");
        }
        for malformed in ["", " system:masters", "a\nb", &"a".repeat(257)] {
            assert!(name(malformed).unwrap_err().starts_with("expected"), "{malformed:?}");
        }
        assert!(name("Zoë O'Neil").is_ok() && name("oidc:alice@example.org").is_ok());
    }

    #[test]
    fn a_certificate_always_expires_within_a_year() {
        assert_eq!((ttl("365d"), ttl("8760h"), ttl("1m")), (Ok(TTL_MAX), Ok(TTL_MAX), Ok(TTL_MIN)));
        for text in ["0", "0d", "366d", "8761h", "-1h", "4294967295d", "d", "soon"] {
            assert!(ttl(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_shell_reads_the_name_in_the_printed_command_as_text() {
        let script = format!("kubectl() {{ printf '%s\\n' \"$3\" \"$5\"; }}; {}", grant_command("a/b 'c' $(echo d)"));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(str::from_utf8(&output.stdout).unwrap(), "edit-a-b--c----echo-d-\n--user=a/b 'c' $(echo d)\n");
    }
}
