//! The way of a package: from a file or a URL to the server that has the command, and from there to each machine.
//!
//! A machine asks the server that it is connected to, which passes the request on if it is not the origin.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use api_client::{Body, BoxError, Client, ClientConfig, Service, body};
use bytes::Bytes;
use cluster_config::data_dir::DataDir;
use control_plane::membership::{self, protocol::SERVER_NAME, servers::Roster};
use futures::{FutureExt as _, TryStreamExt as _, stream::BoxStream};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, StreamBody};
use sha2::{Digest as _, Sha256};
use tokio::{fs, io::AsyncWriteExt as _, time::timeout};
use tokio_util::codec::{BytesCodec, FramedRead};
use tower::ServiceExt as _;

use crate::{
    object::{Maintenance, Spec, Upgrade},
    package::{Name, Package},
};

const PREFIX: &str = "/rudder/v1/packages/";
const CHECKSUMS: &str = "SHA256SUMS";
/// A transfer that gets nothing for so long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 256 << 10;

/// The context of an error that a later attempt may not have, as while a server restarts.
#[derive(Debug, thiserror::Error)]
#[error("the transfer has failed")]
pub(crate) struct Unavailable;

/// The files of one maintenance on this machine.
pub(crate) fn directory(data_dir: &DataDir, id: &str) -> PathBuf {
    data_dir.upgrades().join(id)
}

/// An administrator's client of this server or of another.
pub(crate) fn connect(data_dir: &DataDir, url: &str) -> anyhow::Result<Client> {
    let own = ClientConfig::from_kubeconfig(&data_dir.admin_conf())?;
    Ok(ClientConfig { server: url.to_owned(), tls_server_name: Some(SERVER_NAME.into()), ..own }.connect()?)
}

/// A package that a command was given.
#[derive(Debug)]
pub struct Source {
    pub name: Name,
    place: Place,
    sha256: Option<String>,
}

#[derive(Debug)]
enum Place {
    File(PathBuf),
    Url(Uri),
}

impl Source {
    /// Takes a file, a directory with a release's files, or a URL that ends with `#sha256=CHECKSUM`.
    pub fn parse(argument: &str) -> anyhow::Result<Vec<Self>> {
        if argument.starts_with("http://") || argument.starts_with("https://") {
            let (url, sha256) = argument.split_once("#sha256=").context("a URL must end with #sha256=CHECKSUM")?;
            ensure!(hex::decode(sha256).is_ok_and(|bytes| bytes.len() == 32), "{sha256:?} is not a SHA-256 checksum");
            let url = http_client::parse_url(url)?;
            let name = url.path().rsplit('/').next().unwrap_or_default();
            let name = Name::parse(&percent_encoding::percent_decode_str(name).decode_utf8_lossy())?;
            return Ok(vec![Self { name, place: Place::Url(url), sha256: Some(sha256.to_ascii_lowercase()) }]);
        }
        let path = Path::new(argument);
        if !std::fs::metadata(path).with_context(|| argument.to_owned())?.is_dir() {
            return Ok(vec![Self::of_file(path)?]);
        }
        let mut sources = Vec::new();
        for entry in std::fs::read_dir(path).with_context(|| argument.to_owned())? {
            let entry = entry?;
            if Name::parse(&entry.file_name().to_string_lossy()).is_ok() {
                sources.push(Self::of_file(&entry.path())?);
            }
        }
        ensure!(!sources.is_empty(), "{argument} has no package or archive of Rudder");
        Ok(sources)
    }

    /// A file that is listed in the `SHA256SUMS` beside it must match.
    fn of_file(path: &Path) -> anyhow::Result<Self> {
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let list = path.with_file_name(CHECKSUMS);
        let listed = if list.try_exists()? { host::text::read(&list).context(CHECKSUMS)? } else { String::new() };
        let mut lines = listed.lines().filter_map(|line| line.split_once(char::is_whitespace));
        // The list has each name as sha256sum was given it, such as `./NAME`.
        let line = lines.find(|(_, name)| name.trim().rsplit(['*', '/', '\\']).next() == Some(&file_name));
        let sha256 = line.map(|(sum, _)| sum.to_ascii_lowercase());
        Ok(Self { name: Name::parse(&file_name)?, place: Place::File(path.to_owned()), sha256 })
    }

    /// Checks a file against its listed checksum, without a copy. A URL is not fetched for that.
    pub async fn verify(&self) -> anyhow::Result<()> {
        let Place::File(path) = &self.place else { return Ok(()) };
        let mut content = chunks(fs::File::open(path).await?);
        let mut hash = Sha256::new();
        while let Some(chunk) = content.try_next().await? {
            hash.update(&chunk);
        }
        self.check_sum(&hex::encode(hash.finalize()))
    }

    fn check_sum(&self, sha256: &str) -> anyhow::Result<()> {
        match &self.sha256 {
            Some(expected) if expected != sha256 => bail!("its checksum is {sha256}, and not {expected}"),
            _ => Ok(()),
        }
    }

    /// Copies the package to where this server offers it.
    async fn stage(&self, directory: &Path, key: &str) -> anyhow::Result<Package> {
        let new = directory.join("incoming");
        let (sha256, bytes) = match &self.place {
            Place::File(path) => save(chunks(fs::File::open(path).await?), &new, u64::MAX).await?,
            Place::Url(url) => {
                let client = http_client::Client::new(ClientConfig::default().http_settings()?);
                let response = client.send(Request::get(url).body(Bytes::new())?);
                let response = timeout(STALL_TIMEOUT, response).await.context("no answer")??;
                ensure!(response.status().is_success(), "the server answers {}", response.status());
                save(chunks_of_body(response.into_body()), &new, u64::MAX).await?
            }
        };
        self.check_sum(&sha256)?;
        fs::rename(&new, directory.join(offered_name(key, &sha256))).await?;
        atomic_file::sync_directory(directory)?;
        Ok(Package { format: self.name.format, architecture: self.name.architecture.into(), sha256, bytes })
    }
}

impl Display for Source {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.place {
            Place::File(path) => path.display().fmt(formatter),
            // The rest of a URL may be a credential.
            Place::Url(url) => write!(formatter, "{}{}", url.host().unwrap_or_default(), url.path()),
        }
    }
}

fn offered_name(key: &str, sha256: &str) -> String {
    format!("{key}-{sha256}")
}

/// Puts the packages on this server, and into the spec.
pub async fn stage(data_dir: &DataDir, spec: &mut Spec, sources: &[&Source]) -> anyhow::Result<()> {
    let directory = directory(data_dir, &spec.id);
    let upgrade = spec.upgrade.as_mut().context("a reboot has no packages")?;
    fs::create_dir_all(&directory).await.with_context(|| directory.display().to_string())?;
    for source in sources {
        upgrade.packages.push(source.stage(&directory, &upgrade.key).await.with_context(|| source.to_string())?);
    }
    Ok(())
}

/// Removes the packages of an upgrade that has not begun.
pub fn discard(data_dir: &DataDir, spec: &Spec) {
    // The error that has prevented the upgrade says more.
    let _ = std::fs::remove_dir_all(directory(data_dir, &spec.id));
}

/// Fetches a machine's package. The file is complete and has the recorded checksum if this succeeds.
pub(crate) async fn fetch(client: &Client, upgrade: &Upgrade, package: &Package, path: &Path) -> anyhow::Result<()> {
    let request = Request::get(format!("{PREFIX}{}", offered_name(&upgrade.key, &package.sha256))).body(body(""))?;
    let response = timeout(STALL_TIMEOUT, client.send(request)).await.context(Unavailable)?.context(Unavailable)?;
    let status = response.status();
    let mut content = chunks_of_body(response.into_body());
    if !status.is_success() {
        let text = timeout(STALL_TIMEOUT, content.try_next()).await.context(Unavailable)?.context(Unavailable)?;
        let error = anyhow!("{status}: {}", String::from_utf8_lossy(&text.unwrap_or_default()));
        return Err(if status == StatusCode::NOT_FOUND { error } else { error.context(Unavailable) });
    }
    let (sha256, _) = save(content, path, package.bytes).await?;
    ensure!(sha256 == package.sha256, "the package does not match its recorded checksum");
    Ok(())
}

type Chunks = BoxStream<'static, io::Result<Bytes>>;

fn chunks(file: fs::File) -> Chunks {
    Box::pin(FramedRead::with_capacity(file, BytesCodec::new(), CHUNK_BYTES).map_ok(Bytes::from))
}

fn chunks_of_body(body: impl hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Chunks {
    Box::pin(body.into_data_stream().map_err(io::Error::other))
}

/// Returns the checksum and the size.
async fn save(mut content: Chunks, path: &Path, bytes_max: u64) -> anyhow::Result<(String, u64)> {
    let at_path = || path.display().to_string();
    let mut file = fs::File::create(path).await.with_context(at_path)?;
    let mut hash = Sha256::new();
    let mut bytes = 0;
    loop {
        let next = timeout(STALL_TIMEOUT, content.try_next()).await.context(Unavailable)?;
        let Some(chunk) = next.context(Unavailable)? else { break };
        bytes += chunk.len() as u64;
        ensure!(bytes <= bytes_max, "the package is larger than recorded");
        hash.update(&chunk);
        file.write_all(&chunk).await.with_context(at_path)?;
    }
    file.flush().await.with_context(at_path)?;
    file.sync_all().await.with_context(at_path)?;
    Ok((hex::encode(hash.finalize()), bytes))
}

/// Serves the packages of the running upgrade, and passes other requests to `rest`. `admin` may read the Maintenance.
pub fn serve(data_dir: &DataDir, own_name: &str, admin: &Client, rest: Service) -> Service {
    let shared = (data_dir.clone(), own_name.to_owned(), admin.clone());
    Service::new(tower::service_fn(move |request: Request<Body>| {
        let Some(name) = request.uri().path().strip_prefix(PREFIX).map(str::to_owned) else {
            return rest.clone().oneshot(request).boxed();
        };
        let (data_dir, own_name, admin) = shared.clone();
        async move {
            let answered = answer(&data_dir, &own_name, &admin, &name).await;
            let refusal = |status: StatusCode, text: String| Response::builder().status(status).body(body(text));
            match answered {
                Ok(Some(response)) => Ok(response),
                Ok(None) => Ok(refusal(StatusCode::NOT_FOUND, "no running upgrade has this package".into())?),
                Err(error) => Ok(refusal(StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}"))?),
            }
        }
        .boxed()
    }))
}

async fn answer(
    data_dir: &DataDir,
    own_name: &str,
    admin: &Client,
    name: &str,
) -> anyhow::Result<Option<Response<Body>>> {
    // The caller is not known yet, so it is not told the cause.
    let read = Maintenance::read(admin).await.map_err(|_| anyhow!("the server cannot read the cluster's state"))?;
    let Some(Maintenance { spec: Spec { id, upgrade: Some(upgrade), .. }, .. }) = read.filter(Maintenance::is_running)
    else {
        return Ok(None);
    };
    // Comparing hashes tells nothing about the key by its time.
    let is_named =
        |package: &Package| Sha256::digest(offered_name(&upgrade.key, &package.sha256)) == Sha256::digest(name);
    if name.contains('/') || !upgrade.packages.iter().any(is_named) {
        return Ok(None);
    }
    if upgrade.origin == own_name {
        let file = match fs::File::open(directory(data_dir, &id).join(name)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let frames = chunks(file).map_ok(hyper::body::Frame::data).map_err(BoxError::from);
        return Ok(Some(Response::new(StreamBody::new(frames).boxed_unsync())));
    }
    let origin = Roster::read(&membership::connect(data_dir)?).await?.find(&upgrade.origin)?;
    let request = Request::get(format!("{PREFIX}{name}")).body(body(""))?;
    let passed = connect(data_dir, &origin.url)?.send(request).await;
    Ok(Some(passed.with_context(|| format!("the server {}, which has the package", origin.name))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEB: &str = "rudder_0.5.0-1_amd64.deb";

    #[tokio::test]
    async fn a_file_must_match_the_list_beside_it_however_that_was_saved() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(&root.path().join("data"));
        let sum = hex::encode(Sha256::digest("package"));
        std::fs::write(root.path().join(DEB), "package").unwrap();
        std::fs::write(root.path().join("pintle_0.5.0-1_amd64.deb"), "other").unwrap();
        let lists = [
            (format!("{sum}  {DEB}\n"), true),
            (format!("\u{feff}{} *{DEB}\r\n", sum.to_uppercase()), true),
            (format!("\u{feff}{} *{DEB}\r\n", "0".repeat(64)), false),
            (format!("{}  ./{DEB}\n", "0".repeat(64)), false),
            (format!("{} *.\\{DEB}\r\n", "0".repeat(64)), false),
        ];
        for (number, (list, matches)) in lists.into_iter().enumerate() {
            std::fs::write(root.path().join(CHECKSUMS), list).unwrap();
            let sources = Source::parse(root.path().to_str().unwrap()).unwrap();
            assert_eq!(sources[0].verify().await.is_ok(), matches);
            let mut spec = Spec { id: format!("0{number}"), upgrade: Some(Upgrade::default()), ..Spec::default() };
            assert_eq!(stage(&data_dir, &mut spec, &Vec::from_iter(&sources)).await.is_ok(), matches);
            let staged = Vec::from_iter(spec.upgrade.unwrap().packages.into_iter().map(|package| package.sha256));
            assert_eq!(staged, Vec::from_iter(matches.then(|| sum.clone())));
        }
    }

    #[test]
    fn a_url_needs_a_checksum_and_is_shown_without_credentials() {
        let url = "https://me:hunter2@example.org/rudder_0.5.0-1%2B1a2b_amd64.deb?token=hunter2";
        assert!(Source::parse(url).unwrap_err().to_string().contains("#sha256="));
        assert!(Source::parse(&format!("{url}#sha256=abcd")).is_err());
        let source = Source::parse(&format!("{url}#sha256={}", "AB".repeat(32))).unwrap().remove(0);
        assert_eq!(source.to_string(), "example.org/rudder_0.5.0-1%2B1a2b_amd64.deb");
    }

    #[tokio::test]
    async fn only_a_package_that_is_gone_ends_the_attempts() {
        for (status, is_final) in [(503, false), (429, false), (404, true)] {
            let respond = move |_| std::future::ready(Ok(Response::builder().status(status).body(body("")).unwrap()));
            let client = Client::over(Service::new(tower::service_fn(respond)));
            let error = fetch(&client, &Upgrade::default(), &Package::default(), Path::new("")).await.unwrap_err();
            assert_eq!(!error.is::<Unavailable>(), is_final, "{status}");
        }
    }

    #[tokio::test]
    async fn a_machine_refuses_other_bytes_than_the_recorded_ones() {
        let root = tempfile::tempdir().unwrap();
        let package = Package { sha256: hex::encode(Sha256::digest("package")), bytes: 7, ..Package::default() };
        for (served, error) in [("package", None), ("pockage", Some("checksum")), ("package!", Some("larger"))] {
            let service = tower::service_fn(move |_| std::future::ready(Ok(Response::new(body(served)))));
            let client = Client::over(Service::new(service));
            let fetched = fetch(&client, &Upgrade::default(), &package, &root.path().join("file")).await;
            assert_eq!(fetched.is_err(), error.is_some());
            assert!(fetched.err().zip(error).is_none_or(|(found, wanted)| found.to_string().contains(wanted)));
        }
    }
}
