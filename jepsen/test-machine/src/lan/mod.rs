//! Machines on one bridge, inside a test machine. Nothing is routed beyond the bridge.
//!
//! Machine N is `mN` at 10.88.0.N. The test itself is at [`TEST_ADDRESS`].

mod host;
mod process;
mod runtime;

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU8, Ordering},
};

pub use self::{host::Host, process::Process, runtime::Container};
use crate::{bridge, image, is_init};

pub const TEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 254);
/// A directory that the test and all machines share.
pub const SHARED: &str = "/run/shared";
/// The busybox image, in [`SHARED`].
const IMAGE: &str = ".busybox.tar";
const HOSTS_MAX: u8 = 32;
const LOG_LINES: usize = 50;

/// `blocked` holds pairs of bridge ports. Filtering by port also covers the packets of pods and of virtual addresses.
const FILTER: &str = "
nft -f - <<END
table bridge lan {
    set blocked { type ifname . ifname; }
    chain forward {
        type filter hook forward priority 0
        iifname . oifname @blocked drop
    }
}
END";

pub struct Lan {
    directory: PathBuf,
    hosts: AtomicU8,
}

impl Lan {
    /// Must be called inside [`crate::run`], before any other process is started there. The machines' disks and logs
    /// are kept in `directory`.
    pub fn new(directory: &Path) -> Self {
        assert!(is_init(), "a LAN can only be made inside a test machine");
        let shared = directory.join("shared");
        for path in [&shared, &directory.join("logs"), Path::new(SHARED)] {
            fs::create_dir_all(path).expect("the directory is writable");
        }
        let mounted = Command::new("mount").arg("--bind").arg(&shared).arg(SHARED).status();
        assert!(mounted.expect("util-linux is installed").success());
        let busybox = image::busybox_archive(&[image::NAME]).expect("busybox-static is installed");
        fs::write(shared.join(IMAGE), busybox).expect("the directory is writable");
        bridge::create().expect("the kernel has bridges");
        shell(&format!("ip link delete eth0{FILTER}\nip address add {TEST_ADDRESS}/24 dev br0"));
        Self { directory: directory.to_owned(), hosts: AtomicU8::new(0) }
    }

    /// Boots a new machine, on which containerd runs and has the image [`image::NAME`].
    pub fn host(&self) -> Host {
        let number = self.hosts.fetch_add(1, Ordering::Relaxed) + 1;
        assert!(number <= HOSTS_MAX, "a LAN has at most {HOSTS_MAX} machines");
        let host = Host::new(&self.directory, number);
        host.power_on();
        host
    }

    /// Boots `count` machines in parallel.
    pub fn hosts(&self, count: usize) -> Vec<Host> {
        let mut hosts: Vec<Host> = std::thread::scope(|scope| {
            let booting: Vec<_> = (0..count).map(|_| scope.spawn(|| self.host())).collect();
            booting.into_iter().map(|thread| thread.join().expect("the machine boots")).collect()
        });
        hosts.sort_by_key(Host::address);
        hosts
    }

    /// The directory with the output of each [`Process`], in a file named `MACHINE-NAME.log`.
    pub fn logs(&self) -> PathBuf {
        self.directory.join("logs")
    }
}

/// Prints the end of each log in [`Lan::logs`].
pub fn print_logs(directory: &Path) {
    let mut logs: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    logs.sort();
    for log in logs {
        let text = String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        // The first line is the command.
        if lines.len() > 1 {
            eprintln!("\n==> {} <==\n{}", log.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
}

/// Runs a script in the network of the bridge.
fn shell(script: &str) {
    crate::shell::execute(script).unwrap_or_else(|error| panic!("{error}"));
}
