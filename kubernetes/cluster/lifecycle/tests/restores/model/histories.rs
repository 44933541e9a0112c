//! Histories that have broken an invariant under earlier rules, or that do so if one of the present rules is left out.

use lifecycle::plan::Intent;

use super::{
    Step::{self, CutOff, Join, Reconnect, RepairTarget, Start, Stop, TargetFails, Write},
    commands::{Promote, Restore},
    world::{SPARE, Target},
};

pub struct History {
    pub name: &'static str,
    pub servers: usize,
    pub target: Target,
    pub steps: &'static [Step],
    /// The hosts that serve at its end.
    pub serving: &'static [usize],
}

const NO_FLAG: Intent = Intent { replaces: false, is_forced: false };
const REPLACE: Intent = Intent { replaces: true, is_forced: false };
const FORCE: Intent = Intent { replaces: false, is_forced: true };
const BOTH: Intent = Intent { replaces: true, is_forced: true };

/// It takes the cluster's first backup.
const fn restore(host: usize, intent: Intent) -> Step {
    Step::Restore(Restore::new(host, 0, intent))
}

const fn promote(host: usize, is_forced: bool) -> Step {
    Step::Promote(Promote { host, is_forced, names_target: true, is_interrupted: false })
}

pub const HISTORIES: &[History] = &[
    History {
        name: "a-rollback-without-flags-leaves-one-cluster",
        servers: 3,
        target: Target::Missing,
        steps: &[Write(0), Stop(0), Stop(1), Stop(2), restore(0, NO_FLAG), Start(1), Start(2), Start(0)],
        serving: &[0],
    },
    History {
        name: "a-rehearsal-spares-the-live-cluster",
        servers: 1,
        target: Target::Works,
        steps: &[CutOff(SPARE), restore(SPARE, REPLACE)],
        serving: &[0],
    },
    History {
        name: "a-rollback-needs-no-target",
        servers: 1,
        target: Target::Works,
        steps: &[Write(0), TargetFails, Stop(0), restore(0, REPLACE), Start(0)],
        serving: &[0],
    },
    History {
        name: "a-replacement-that-is-cut-off-spares-the-majority",
        servers: 3,
        target: Target::Missing,
        steps: &[Stop(0), CutOff(0), restore(0, REPLACE), Start(0), Reconnect],
        serving: &[0, 1, 2],
    },
    History {
        name: "a-rollback-that-is-cut-off-sees-the-backups-grow",
        servers: 3,
        target: Target::Works,
        steps: &[Stop(0), CutOff(0), restore(0, NO_FLAG), Reconnect, Start(0)],
        serving: &[0, 1, 2],
    },
    History {
        name: "a-restore-on-each-server-leaves-one-cluster",
        servers: 3,
        target: Target::Missing,
        steps: &[Stop(0), Stop(1), Stop(2), restore(0, NO_FLAG), restore(1, NO_FLAG), Start(0), Start(1)],
        serving: &[1],
    },
    History {
        name: "only-a-forced-promotion-stops-the-majority",
        servers: 3,
        target: Target::Missing,
        steps: &[Stop(0), restore(0, FORCE), Start(0), promote(0, false), promote(0, true)],
        serving: &[0],
    },
    History {
        name: "a-trials-backup-does-not-split-its-original",
        servers: 3,
        target: Target::Missing,
        steps: &[
            Stop(0),
            Stop(1),
            restore(SPARE, NO_FLAG),
            Start(SPARE),
            Stop(SPARE),
            Step::Restore(Restore::new(1, 1, REPLACE)),
            Start(0),
            Start(1),
        ],
        serving: &[0, 1, 2],
    },
    History {
        name: "a-restored-cluster-is-not-recovered-beside",
        servers: 3,
        target: Target::Missing,
        steps: &[
            Stop(0),
            Stop(1),
            restore(0, NO_FLAG),
            Start(0),
            Step::Recover { host: 1, is_forced: false, is_interrupted: false },
            Start(1),
        ],
        serving: &[0],
    },
    History {
        name: "a-new-machine-does-not-replace-without-the-target",
        servers: 1,
        target: Target::Works,
        steps: &[TargetFails, CutOff(SPARE), restore(SPARE, REPLACE), RepairTarget],
        serving: &[0],
    },
    History {
        name: "a-former-server-keeps-its-writes-when-it-joins",
        servers: 1,
        target: Target::Works,
        steps: &[Write(0), restore(SPARE, BOTH), Start(SPARE), Join { host: 0, server: SPARE }],
        serving: &[0, SPARE],
    },
    History {
        name: "a-replacement-does-not-stop-a-trial-that-it-cannot-see",
        servers: 3,
        target: Target::Works,
        steps: &[
            Stop(0),
            CutOff(0),
            restore(0, FORCE),
            Start(0),
            Stop(1),
            Step::Restore(Restore::new(SPARE, 1, REPLACE)),
        ],
        serving: &[0],
    },
    History {
        name: "a-promotion-does-not-stop-a-trial-that-it-cannot-see",
        servers: 1,
        target: Target::Works,
        steps: &[
            Stop(0),
            restore(0, FORCE),
            Start(0),
            Step::Restore(Restore::new(2, 1, FORCE)),
            Start(2),
            promote(2, false),
        ],
        serving: &[0, 2],
    },
    History {
        name: "a-replacement-stops-a-promoted-trial",
        servers: 1,
        target: Target::Works,
        steps: &[restore(SPARE, FORCE), Start(SPARE), promote(SPARE, true), restore(0, BOTH), Start(0)],
        serving: &[0],
    },
    History {
        name: "a-promotion-stops-a-promoted-trial-that-no-statement-names",
        servers: 1,
        target: Target::Works,
        steps: &[
            restore(SPARE, FORCE),
            Start(SPARE),
            promote(SPARE, true),
            restore(0, BOTH),
            Step::Restore(Restore::new(SPARE, 2, REPLACE)),
            Step::Restore(Restore::new(1, 2, NO_FLAG)),
            Start(1),
            promote(1, false),
            Start(SPARE),
        ],
        serving: &[1],
    },
];
