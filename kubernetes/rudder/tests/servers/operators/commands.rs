//! The commands, each with the procedure that the manual gives for it.

use std::mem;

use api_client::{
    DeleteOptions, Selection,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, SECRETS},
};
use testkit::{Machine, workloads};
use tokio::time::sleep;

use super::{
    cluster::{CLAIM, Cluster, RESTORE},
    cures::{interrupt, join_arguments, stay_out, try_start},
    sequence::Manner,
};

impl Cluster {
    /// A former server comes back as it was left, or a new machine joins.
    pub async fn join(&mut self, server: usize, manner: Manner) {
        let machine = self.former.pop().unwrap_or_else(|| self.new_machine());
        let arguments = join_arguments(&self.servers[server]).await;
        self.start_in(manner, &machine, &arguments).await;
        self.servers.push(machine);
    }

    pub async fn restart(&self, server: usize, flags: &str, manner: Manner) {
        self.servers[server].stop().await;
        self.start_in(manner, &self.servers[server], flags).await;
    }

    /// One server after the other. `manner` is that of one server's first start.
    pub async fn upgrade(&self, server: usize, program: &str, manner: Manner) {
        for (index, machine) in self.servers.iter().enumerate() {
            machine.set_program(program);
            self.restart(index, "", if index == server { manner } else { Manner::Once }).await;
        }
    }

    async fn start_in(&self, manner: Manner, machine: &Machine, arguments: &str) {
        match manner {
            Manner::Once => {}
            Manner::Interrupted(delay) => {
                machine.spawn(arguments);
                // The delay is the seed's choice of the place at which the start is killed.
                sleep(delay).await;
                machine.kill().await;
            }
            Manner::Repeated => {
                self.bring_up(machine, arguments).await;
                machine.stop().await;
            }
        }
        self.bring_up(machine, arguments).await;
    }

    pub async fn leave(&mut self, server: usize, manner: Manner) {
        let machine = self.servers.remove(server);
        self.perform(&machine, "rudder leave --yes", manner, &[], None).await;
        machine.exited().await;
        self.retire(vec![machine]).await;
    }

    /// One of three servers is removed while it is down. One of two has to run.
    pub async fn remove(&mut self, server: usize, manner: Manner) {
        let machine = self.servers.remove(server);
        let other = self.servers[0].clone();
        if self.servers.len() > 1 {
            machine.kill().await;
            self.write(&other).await;
        }
        let command = format!("rudder member remove {} --yes", machine.name());
        self.perform(&other, &command, manner, &["has no server named"], None).await;
        machine.exited().await;
        self.retire(vec![machine]).await;
    }

    pub async fn reset(&mut self, server: usize, manner: Manner) {
        let machine = self.servers[server].clone();
        machine.stop().await;
        self.perform(&machine, "rudder reset --yes", manner, &[], None).await;
        if self.servers.len() > 1 {
            self.former.push(self.servers.remove(server));
            return;
        }
        // A reset keeps the backups and the volumes.
        self.perform(&machine, RESTORE, Manner::Once, &[], None).await;
        self.bring_up(&machine, "").await;
    }

    /// The survivor has every acknowledged write, since the last check has read them there.
    pub async fn recover(&mut self, server: usize, manner: Manner) {
        let (survivor, lost) = self.keep_only(server);
        for machine in &lost {
            machine.kill().await;
        }
        survivor.stop().await;
        self.perform(&survivor, "rudder member recover --yes", manner, &["only server already"], None).await;
        self.bring_up(&survivor, "").await;
        self.retire(lost).await;
    }

    pub async fn restore(&mut self, server: usize, moment: Option<usize>, manner: Manner) {
        let (machine, others) = self.keep_only(server);
        for server in others.iter().chain([&machine]) {
            server.stop().await;
        }
        let mut command = RESTORE.to_owned();
        let moment = moment.map(|index| self.moments[index].clone());
        if let Some(moment) = &moment {
            command = format!("{command} --to {}", schema::time::format_micro(moment.time));
            self.writes = moment.writes.clone();
        }
        let manner = match manner {
            // The machine boots after the interruption. With others, it would wait for them.
            Manner::Interrupted(delay) if others.is_empty() => {
                interrupt(&machine, &command, delay);
                match try_start(&machine, "").await {
                    Ok(()) => machine.stop().await,
                    Err(refusal) => assert!(refusal.contains("`rudder restore` was interrupted: run it again")),
                }
                Manner::Once
            }
            manner => manner,
        };
        self.perform(&machine, &command, manner, &[], moment.as_ref()).await;
        self.bring_up(&machine, "").await;
        self.retire(others).await;
    }

    pub async fn rotate(&self, server: usize, key: &str, manner: Manner) {
        let machine = &self.servers[server];
        self.perform(machine, &format!("rudder rotate {key}"), manner, &[], None).await;
    }

    /// Deletes a write and brings it back. So too the claim, if its node is there to take the data out of the trash.
    pub async fn undelete(&self, server: usize, manner: Manner) {
        let machine = &self.servers[server];
        let name = self.writes.first().unwrap();
        let client = machine.client();
        let options = DeleteOptions::default();
        client.delete(&SECRETS, "default", name, &options).await.unwrap();
        let mut objects = vec![format!("secret/{name}")];
        if self.is_server(self.volume_host.name()) {
            client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", CLAIM, &options).await.unwrap();
            workloads::gone(&client, &PERSISTENT_VOLUMES, &Selection::all()).await;
            objects.push(format!("pvc/{CLAIM}"));
        }
        for object in objects {
            self.perform(machine, &format!("rudder undelete {object}"), manner, &[], None).await;
        }
    }

    /// Returns the server that stays, and the others.
    fn keep_only(&mut self, server: usize) -> (Machine, Vec<Machine>) {
        let kept = self.servers.remove(server);
        (kept.clone(), mem::replace(&mut self.servers, vec![kept]))
    }

    /// The machines boot once more with their data.
    async fn retire(&mut self, machines: Vec<Machine>) {
        stay_out(&machines).await;
        self.former.extend(machines);
    }
}
