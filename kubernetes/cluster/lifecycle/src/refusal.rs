//! Why a command does nothing, and what the operator can do.

use std::fmt;

#[derive(Debug, Clone, PartialEq)]
pub struct Refusal {
    pub cause: String,
    /// Alternatives. Those that lose nothing come first.
    pub cures: Vec<Cure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cure {
    MountDisk,
    CorrectEtcdServers,
    /// Repeats the command that the cause names.
    Repeat,
    AdoptMachine,
    AdoptStore,
    Join,
    RunServer,
    RunWorker,
    GiveToken,
    RemoveDeadServer,
    RecoverElsewhere,
    StopOthers,
    ChooseOwnBackups,
    Force,
    ForceReplacement,
    ForcePromotion,
    Restore,
    Reset,
}

impl Refusal {
    pub(crate) fn new(cause: impl Into<String>, cures: &[Cure]) -> Self {
        Self { cause: cause.into(), cures: cures.to_vec() }
    }
}

impl Cure {
    fn advice(self) -> &'static str {
        match self {
            Self::MountDisk => "mount its disk",
            Self::CorrectEtcdServers => "set --etcd-servers as it was at the last start",
            Self::Repeat => "run it again",
            Self::AdoptMachine => "if no other machine will use this data again, run `rudder adopt`",
            Self::AdoptStore => "if the store was replaced on purpose, run `rudder adopt`",
            Self::Join => "run the command that `rudder token --control-plane` prints on another server",
            Self::RunServer => "run it with plain `rudder`",
            Self::RunWorker => "run it with `rudder join SERVER`, where SERVER is the address of one of its servers",
            Self::GiveToken => "give the one that `rudder token --control-plane` prints on a server",
            Self::RemoveDeadServer => "take out a dead server with `rudder member remove`",
            Self::RecoverElsewhere => "recover from another server",
            Self::StopOthers => "stop rudder there first",
            Self::ChooseOwnBackups => "choose a series of this cluster with --from-server",
            Self::Force => "give --force, which may leave two clusters with the same keys",
            Self::ForceReplacement => "give --replace and --force, which stop it for good",
            Self::ForcePromotion => "give --force, which stops it for good",
            Self::Restore => "bring the cluster back from its backups with `rudder restore`",
            Self::Reset => "remove this machine's pods and cluster data with `rudder reset`",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.cause)?;
        let separators = std::iter::once(": ").chain(std::iter::repeat("; or "));
        separators.zip(&self.cures).try_for_each(|(separator, cure)| write!(out, "{separator}{}", cure.advice()))
    }
}

impl std::error::Error for Refusal {}
