//! dpkg, rpm and the archive's `install.sh`. Each stays in charge of what it has installed, replaces the program by a
//! rename, and restarts the service.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    process::Stdio,
};

use anyhow::{Context as _, bail, ensure};
use cluster_config::unit::PROGRAM;
use flate2::read::GzDecoder;
use host::files;
use rustix::fs::{FlockOperation, fcntl_lock};
use tokio::process::Command;

use super::program::{output, run};
use crate::package::{Format, Package};

/// The archive's script lists what it has installed here.
const ARCHIVE_LIST: &str = "/usr/share/rudder/installed-files";
/// apt and dpkg take this lock, unless a variable says that their caller has it.
const DPKG_LOCK: &str = "/var/lib/dpkg/lock-frontend";
/// By default rpm renames a file before it is on the disk.
const RPM_OPTIONS: [&str; 5] = ["--upgrade", "--oldpackage", "--replacepkgs", "--define", "_flush_io 1"];
const SCRIPT: &str = "install.sh";

/// What this machine's program was installed from.
pub async fn format() -> Option<Format> {
    if Path::new(ARCHIVE_LIST).exists() {
        Some(Format::Archive)
    } else if run("dpkg-query", &["--listfiles", "rudder"]).await.is_ok_and(|list| list.lines().any(|it| it == PROGRAM))
    {
        Some(Format::Deb)
    } else {
        run("rpm", &["--query", "--file", PROGRAM]).await.ok().map(|_| Format::Rpm)
    }
}

/// Whether the last installation has come to its end.
pub async fn is_complete(format: Format) -> bool {
    match format {
        Format::Deb => {
            let status = run("dpkg-query", &["--show", "--showformat=${db:Status-Status}", "rudder"]).await;
            status.is_ok_and(|status| status == "installed")
        }
        // An interrupted upgrade leaves both versions in the database.
        Format::Rpm => run("rpm", &["--query", "rudder"]).await.is_ok_and(|found| found.lines().count() == 1),
        Format::Archive => Path::new(ARCHIVE_LIST).with_file_name("installed-archive").exists(),
    }
}

/// Writes the package's program to `program`. For an archive, it also puts what its script needs beside it.
pub fn unpack(package: &Package, file: &Path, program: &Path) -> anyhow::Result<()> {
    let mut converter = None;
    let mut convert = |name: &str, arguments: &[&str]| {
        let mut command = std::process::Command::new(name);
        let child =
            command.args(arguments).stdin(File::open(file)?).stdout(Stdio::piped()).spawn().context(name.to_owned())?;
        converter.insert(child).stdout.take().context("it has no output")
    };
    let content: Box<dyn Read> = match package.format {
        Format::Deb => Box::new(convert("dpkg-deb", &["--fsys-tarfile", "-"])?),
        Format::Rpm => Box::new(GzDecoder::new(convert("rpm2archive", &["-"])?)),
        Format::Archive => Box::new(GzDecoder::new(File::open(file)?)),
    };
    let copied = copy_files(content, program, &file.with_file_name(SCRIPT));
    let status = converter.map(|mut child| child.wait()).transpose()?;
    // The converter fails too if the copy has stopped reading.
    let has_program = copied.context("cannot unpack the package")?;
    ensure!(
        has_program,
        "the file is no {} of Rudder{}",
        package.format,
        status.map_or(String::new(), |it| format!(" ({it})"))
    );
    let list = format!("{}  {}\n", package.sha256, package.format.file_name());
    Ok(files::write(&file.with_file_name("SHA256SUMS"), &list, 0o600)?)
}

fn copy_files(content: impl Read, program: &Path, script: &Path) -> anyhow::Result<bool> {
    let mut has_program = false;
    for entry in tar::Archive::new(content).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let target = match () {
            () if path.ends_with("bin/rudder") => program,
            () if path.ends_with(Path::new("share/rudder").join(SCRIPT)) => script,
            () => continue,
        };
        let copy = |file: &mut File| io::copy(&mut entry, file).map(drop);
        atomic_file::replace_with(target, 0o755, copy).with_context(|| target.display().to_string())?;
        has_program |= target == program;
    }
    Ok(has_program)
}

/// Fails if the installer would refuse the package, or would need others.
pub async fn check(format: Format, file: &Path) -> anyhow::Result<()> {
    match format {
        Format::Deb => {
            let options = ["--simulate", "--no-install-recommends", "--allow-downgrades", "--yes", "install"];
            let planned = output(Command::new("apt-get").args(options).arg(file)).await?;
            let changed = planned.lines().filter_map(|line| line.strip_prefix("Inst ").or(line.strip_prefix("Remv ")));
            let others =
                Vec::from_iter(changed.filter_map(|line| line.split(' ').next()).filter(|name| *name != "rudder"));
            if !others.is_empty() {
                bail!("the package needs a change of {}: make that with apt first", others.join(", "));
            }
        }
        Format::Rpm => drop(output(Command::new("rpm").args(RPM_OPTIONS).arg("--test").arg(file)).await?),
        Format::Archive => {}
    }
    Ok(())
}

/// Waits until no other installation runs, as one of unattended-upgrades, and keeps them away while the file is open.
pub async fn lock() -> anyhow::Result<Option<File>> {
    let file = match File::options().append(true).create(true).open(DPKG_LOCK) {
        // The machine has no dpkg.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.context(DPKG_LOCK)?,
    };
    let lock = move || fcntl_lock(&file, FlockOperation::LockExclusive).map(|()| Some(file));
    tokio::task::spawn_blocking(lock).await?.context(DPKG_LOCK)
}

/// The caller has the [`lock`]. It also completes an installation that was interrupted.
pub async fn install(format: Format, file: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(match format {
        Format::Deb => "dpkg",
        Format::Rpm => "rpm",
        Format::Archive => "sh",
    });
    match format {
        Format::Deb => {
            command.env("DPKG_FRONTEND_LOCKED", "1").args(["--force-confdef", "--force-confold", "--install"])
        }
        Format::Rpm => command.args(RPM_OPTIONS),
        Format::Archive => command.arg(file.with_file_name(SCRIPT)).arg("rudder"),
    };
    output(command.arg(file)).await.map(drop)
}
