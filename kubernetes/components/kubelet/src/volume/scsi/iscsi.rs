//! iSCSI sessions, as sysfs shows them. A session that exists is used, whoever made it. The kubelet logs in through an
//! iface record of its own, so it knows its sessions by their iface, and ends no others.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    collections::BTreeMap,
    fs, io,
    net::{SocketAddr, ToSocketAddrs},
    path::{Path, PathBuf},
};

use host::tree::at;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    Error,
    device::{self, attribute},
    iscsiadm::{self, Credentials},
    records::digest,
};
use crate::{blocking, volume::directories::names};

const SESSIONS: &str = "/sys/class/iscsi_session";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lun {
    pub portals: Vec<SocketAddr>,
    /// The portals that are given as `NAME:PORT`. In a record, each has the address of its last login.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<String, Option<SocketAddr>>,
    pub target: String,
    pub number: i32,
    /// The iface record whose settings are used.
    pub interface: String,
    pub initiator: Option<String>,
}

/// What the portals' names have resolved to, or why they have not.
pub type Resolved = BTreeMap<String, Result<SocketAddr, String>>;

struct Session {
    id: String,
    directory: PathBuf,
    portal: Option<SocketAddr>,
    interface: String,
}

impl Lun {
    /// The name of the kubelet's copy of the iface record.
    pub(crate) fn own_interface(&self) -> String {
        let initiator = self.initiator.as_deref().unwrap_or_default();
        format!("rudder-{}", digest(&format!("{} {} {initiator}", self.target, self.interface)))
    }

    pub async fn resolve(&self) -> Resolved {
        let mut resolved = Resolved::new();
        for name in self.hosts.keys() {
            let own = name.clone();
            let look_up = move || own.to_socket_addrs()?.next().ok_or_else(|| io::Error::other("it has no address"));
            // The C library's resolver may keep a socket from one call to the next.
            let address = blocking::with_descriptors(Path::new(name), look_up).await;
            resolved.insert(name.clone(), address.map_err(|error| error.to_string()));
        }
        resolved
    }

    /// Gives the names their current addresses. One that has a session keeps its own, by which the session is found.
    pub(crate) fn update_addresses(&mut self, resolved: &Resolved) -> io::Result<()> {
        let in_use: Vec<SocketAddr> = self.sessions()?.iter().filter_map(|session| session.portal).collect();
        for (name, address) in &mut self.hosts {
            *address = address.filter(|address| in_use.contains(address)).or_else(|| resolved.get(name)?.clone().ok());
        }
        Ok(())
    }

    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.portals.iter().chain(self.hosts.values().flatten()).copied()
    }

    /// Logs in at every portal that responds. Returns the device for pods to use.
    pub fn connect(&self, credentials: &Credentials, resolved: &Resolved) -> Result<String, Error> {
        let unresolved = self.hosts.keys().filter(|name| self.hosts[*name].is_none());
        let failure = |name: &String| Some(format!("portal {name}: {}", resolved.get(name)?.as_ref().err()?));
        let mut failures: Vec<String> = unresolved.filter_map(failure).collect();
        for portal in self.addresses() {
            if let Err(error) = self.connect_at(portal, credentials) {
                failures.push(format!("portal {portal}: {error}"));
            }
        }
        if failures.len() == self.portals.len() + self.hosts.len() {
            return Err(Error::NoPath(failures.join("; ")));
        }
        if !failures.is_empty() {
            warn!(target = self.target, ?failures, "an iSCSI disk is used without some of its paths");
        }
        let mut of_target = Vec::new();
        for session in sessions_of(&self.target)? {
            of_target.extend(session.disks(None)?);
        }
        device::choose(&self.paths()?, &of_target)
    }

    fn connect_at(&self, portal: SocketAddr, credentials: &Credentials) -> Result<(), Error> {
        let find = || self.sessions().map(|all| all.into_iter().find(|session| session.portal == Some(portal)));
        if find()?.is_none() {
            let interface = self.own_interface();
            // A record that has a session is complete.
            if sessions_of(&self.target)?.iter().all(|session| session.interface != interface) {
                iscsiadm::copy_interface(&self.interface, &interface, self.initiator.as_deref())?;
            }
            let group = iscsiadm::discover(portal, &self.target, &interface, credentials)?;
            iscsiadm::log_in(portal, group, &self.target, &interface, credentials)?;
        }
        let session = find()?.ok_or_else(|| io::Error::other("there is no session after the login"))?;
        let has_disk = || Ok(session.disks(Some(self.number))?.iter().any(|name| device::node(name).exists()));
        if !has_disk()? {
            session.scan(self.number)?;
        }
        if !device::wait_until(has_disk)? {
            return Err(io::Error::other(format!("the target has no disk with LUN {}", self.number)).into());
        }
        Ok(())
    }

    /// In the order of the portals.
    pub fn paths(&self) -> io::Result<Vec<String>> {
        let disks = self.sessions()?.into_iter().map(|session| session.disks(Some(self.number)));
        Ok(disks.collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// The paths in the kubelet's own sessions.
    pub(crate) fn own_paths(&self) -> io::Result<Vec<String>> {
        let disks = self.own_sessions()?.into_iter().map(|session| session.disks(Some(self.number)));
        Ok(disks.collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// Ends the kubelet's sessions that have no disk but the `removed` ones, and that none of the `used` LUNs is waiting for.
    pub(crate) fn log_out(&self, removed: &[String], used: &[&Self]) -> Result<(), Error> {
        let interface = self.own_interface();
        let used: Vec<_> = used.iter().filter(|other| other.own_interface() == interface).collect();
        for session in self.own_sessions()? {
            let is_wanted = used.iter().any(|other| other.addresses().any(|portal| session.portal == Some(portal)));
            if !is_wanted && session.disks(None)?.iter().all(|disk| removed.contains(disk)) {
                iscsiadm::log_out(&session.id)?;
            }
        }
        if used.is_empty() && sessions_of(&self.target)?.iter().all(|session| session.interface != interface) {
            iscsiadm::delete_interface(&interface)?;
        }
        Ok(())
    }

    fn own_sessions(&self) -> io::Result<Vec<Session>> {
        let interface = self.own_interface();
        Ok(self.sessions()?.into_iter().filter(|session| session.interface == interface).collect())
    }

    /// Another initiator may see another disk under the same LUN, so its sessions do not count.
    fn sessions(&self) -> io::Result<Vec<Session>> {
        let interface = self.own_interface();
        let mut sessions = sessions_of(&self.target)?;
        let position = |session: &Session| self.addresses().position(|portal| session.portal == Some(portal));
        let is_same_initiator = |session: &Session| match &self.initiator {
            _ if session.interface == interface => true,
            Some(initiator) => attribute(&session.directory, "initiatorname") == *initiator,
            None => session.interface == self.interface,
        };
        sessions.retain(|session| position(session).is_some() && is_same_initiator(session));
        sessions.sort_by_key(position);
        Ok(sessions)
    }
}

fn sessions_of(target: &str) -> io::Result<Vec<Session>> {
    let session = |name: String| {
        let id = name.strip_prefix("session")?.to_owned();
        let directory = Path::new(SESSIONS).join(&name);
        let connection = PathBuf::from(format!("/sys/class/iscsi_connection/connection{id}:0"));
        let address = attribute(&connection, "persistent_address").parse().ok();
        let portal = address.zip(attribute(&connection, "persistent_port").parse().ok());
        let portal = portal.map(|(address, port)| SocketAddr::new(address, port));
        let interface = attribute(&directory, "ifacename");
        (attribute(&directory, "targetname") == target).then_some(Session { id, directory, portal, interface })
    };
    Ok(names(Path::new(SESSIONS))?.into_iter().filter_map(session).collect())
}

impl Session {
    /// The block devices of one LUN or of all, from `device/target2:0:0/2:0:0:LUN/block`.
    fn disks(&self, number: Option<i32>) -> io::Result<Vec<String>> {
        let device = self.directory.join("device");
        let mut disks = Vec::new();
        for target in names(&device)?.into_iter().filter(|name| name.starts_with("target")) {
            for unit in names(&device.join(&target))? {
                let found = unit.rsplit_once(':').and_then(|(_, found)| found.parse::<i32>().ok());
                if found.is_some() && (number.is_none() || found == number) {
                    disks.extend(names(&device.join(&target).join(unit).join("block"))?);
                }
            }
        }
        Ok(disks)
    }

    /// Asks the kernel for this LUN alone: the target's other disks may belong to other nodes.
    fn scan(&self, number: i32) -> io::Result<()> {
        let host = self.directory.join("device/..");
        let host = fs::canonicalize(&host).map_err(at(&host))?;
        let file = Path::new("/sys/class/scsi_host").join(host.file_name().unwrap_or_default()).join("scan");
        fs::write(&file, format!("0 {} {number}", attribute(&self.directory, "target_id"))).map_err(at(&file))
    }
}
