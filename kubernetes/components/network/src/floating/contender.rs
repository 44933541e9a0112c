//! Keeps one address on the link while whatever usually assigns it cannot decide.

use std::{net::IpAddr, time::Duration};

use super::{
    FloatingAddress, Neighbours,
    election::{Action, Claim, PATIENT, Role, pause},
    held,
};
use crate::Error;

/// This machine's part in the [election](super::election) for one address.
pub struct Contender {
    floating: FloatingAddress,
    neighbours: Neighbours,
    role: Role,
}

impl Contender {
    /// It begins as the holder if the machine has the address already.
    pub fn new(address: IpAddr) -> Result<Self, Error> {
        let floating = FloatingAddress::new(address)?;
        let neighbours = Neighbours::of(&floating).map_err(|error| Error::Option(error.to_string()))?;
        Ok(Self { floating, neighbours, role: if held().contains(&address) { Role::HOLDER } else { Role::STANDBY } })
    }

    #[must_use]
    pub fn is_holder(&self) -> bool {
        self.role.is_holder()
    }

    /// Waits until the next step is due.
    pub async fn pause() {
        pause().await;
    }

    /// `rank` is the number of machines that come before this one. The machine that the address `is_assigned` to gives
    /// way to nobody. An address that it holds is gone after `limit` without another step.
    pub fn step(&mut self, rank: usize, is_assigned: bool, limit: Duration) -> Result<(), Error> {
        let address = self.floating.address;
        let claims = self.neighbours.claims().filter(|(claimed, _)| *claimed == address);
        let claim = claims.last().map(|(_, mac)| Claim::By(mac));
        let action;
        (self.role, action) = match (is_assigned, claim, self.role) {
            (true, Some(_), _) | (true, None, Role::Standby { .. }) => Role::HOLDER.step(rank, PATIENT, None),
            _ => self.role.step(rank, PATIENT, claim),
        };
        // A question that cannot be sent, as on a link that is down, gets no answer.
        let ask = |holder| drop(self.neighbours.ask(address, holder));
        match action {
            Action::Hold => self.floating.hold(limit).and_then(|()| self.floating.announce()),
            Action::Wait if self.is_holder() => {
                // It may have won only because it was cut off, and should give way before its next announcement.
                if !is_assigned {
                    ask(None);
                }
                self.floating.hold(limit)
            }
            Action::Wait => Ok(()),
            Action::Ask(holder) => {
                ask(holder);
                Ok(())
            }
            Action::Release => self.floating.release(),
        }
    }

    /// Gives the address up at once.
    pub fn release(&self) -> Result<(), Error> {
        self.floating.release()
    }

    /// Leaves the address on this machine for as long as a pool address outlasts its process, if this machine has it.
    pub fn linger(&self) -> Result<(), Error> {
        if self.is_holder() { self.floating.hold(super::LIFETIME) } else { Ok(()) }
    }
}
