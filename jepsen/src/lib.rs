//! What every tier of the tests shares: the history of a run, and the checkers that judge it. And the first tier's
//! world: the simulation. Runs of real processes, of the store and of whole clusters, share the [`network`] with its
//! faults, the disks that [`stall`], the [`clock`] and the [`recorder`].

pub mod check;
pub mod clock;
pub mod network;
pub mod recorder;
pub mod simulation;
pub mod stall;
pub mod system;
