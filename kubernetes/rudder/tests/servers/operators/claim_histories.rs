//! Histories of the claim, with what its pod finds after each operation. The model must agree with them, and so must real
//! servers: `script/test-operators --model claim-`. That program includes this file, which therefore imports nothing.
//!
//! At first the pod runs on the server, and its data is the write 1, which is backed up.

use self::{
    Node::{Server, Worker},
    Operation::{BackUp, Drill, LoseAll, Mount, Move, Restore, RestoreVolume, RollBack, Unmount, Write},
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Node {
    Server,
    Worker,
}

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    /// The pod adds this bit to its data.
    Write(u8),
    BackUp,
    /// The node reboots without the disk of its volumes.
    Unmount(Node),
    Mount(Node),
    Move(Node),
    RestoreVolume(Node),
    LoseAll,
    /// A new machine with the server's name is restored with `--replace` from a copy of the target, writes, and is reset.
    Drill,
    /// The machine with the server's name replaces the lost cluster.
    Restore,
    /// The server goes back to the first moment.
    RollBack,
}

/// The node on which the pod runs, and its data.
pub type Found = Option<(Node, u8)>;

pub const HISTORIES: &[(&str, &[(Operation, Found)])] = &[
    (
        "claim-a-disk-that-returns-after-a-restore-is-not-used",
        &[
            (Write(2), Some((Server, 3))),
            (Unmount(Server), None),
            (RestoreVolume(Server), Some((Server, 1))),
            (Write(4), Some((Server, 5))),
            (BackUp, Some((Server, 5))),
            (Mount(Server), None),
            (RestoreVolume(Server), Some((Server, 5))),
        ],
    ),
    (
        "claim-a-disk-that-returns-before-a-restore-is-used",
        &[(Write(2), Some((Server, 3))), (Unmount(Server), None), (Mount(Server), Some((Server, 3)))],
    ),
    (
        "claim-a-drill-with-replace-is-set-aside",
        &[
            (Write(2), Some((Server, 3))),
            (BackUp, Some((Server, 3))),
            (LoseAll, None),
            (Drill, None),
            (Restore, Some((Server, 3))),
        ],
    ),
    (
        "claim-rollbacks-keep-the-directory-of-an-earlier-restore",
        &[
            (LoseAll, None),
            (Restore, Some((Server, 1))),
            (Write(2), Some((Server, 3))),
            (RollBack, Some((Server, 3))),
            (RollBack, Some((Server, 3))),
        ],
    ),
    (
        "claim-a-disk-that-returns-after-moves-is-not-used",
        &[
            (Unmount(Server), None),
            (RestoreVolume(Worker), Some((Worker, 1))),
            (Write(2), Some((Worker, 3))),
            (Move(Server), Some((Server, 3))),
            (Mount(Server), None),
        ],
    ),
];
