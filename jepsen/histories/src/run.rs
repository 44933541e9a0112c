//! The three runs of a history, each in a network namespace of its own.

use anyhow::{Context as _, Result};
use test_machine::Namespaces;

use crate::{
    cluster::Cluster,
    history::{History, Step},
    member::Program,
    operator,
    state::{self, State},
};

pub enum Verdict {
    Same,
    /// The steps before etcd's failure were compared.
    EtcdFailed(String),
    Differs(String),
}

/// With `keep`, a failed run leaves its directory.
pub fn judge(history: &History, etcd: &Program, pintle: &Program, keep: bool) -> Result<Verdict> {
    let on_etcd = Run { history, keep, etcd, first: etcd, successor: None, expected: None };
    let Outcome { states, failure: mut etcds_failure, .. } = on_etcd.isolated()?;
    let on_pintle = Run { first: pintle, expected: Some(&states), ..on_etcd };
    if let Some(failure) = on_pintle.isolated()?.failure {
        return Ok(Verdict::Differs(format!("on Pintle {failure}")));
    }
    if history.steps[..states.len()].iter().any(|step| matches!(step, Step::TakeOver { .. })) {
        match (Run { first: etcd, successor: Some(pintle), ..on_pintle }).isolated()? {
            Outcome { failure: Some(failure), ran_pintle: true, .. } => {
                return Ok(Verdict::Differs(format!("with a take-over {failure}")));
            }
            Outcome { failure, .. } => etcds_failure = failure.or(etcds_failure),
        }
    }
    Ok(etcds_failure.map_or(Verdict::Same, Verdict::EtcdFailed))
}

struct Run<'a> {
    history: &'a History,
    keep: bool,
    etcd: &'a Program,
    first: &'a Program,
    successor: Option<&'a Program>,
    /// What etcd served after each step that it got through.
    expected: Option<&'a [State]>,
}

struct Outcome {
    states: Vec<State>,
    failure: Option<String>,
    ran_pintle: bool,
}

impl Run<'_> {
    /// All runs thereby use the same URLs, from which the cluster's id follows, and reach nothing else.
    fn isolated(&self) -> Result<Outcome> {
        Namespaces::network()?
            .run(|| tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(self.steps()))
    }

    async fn steps(&self) -> Result<Outcome> {
        let mut dir = tempfile::tempdir()?;
        let mut cluster = Cluster::new(dir.path(), self.history.setup, self.first.clone(), self.etcd.clone())?;
        let mut states = Vec::new();
        let mut failure = None;
        for (number, step) in self.history.steps.iter().enumerate().take(self.expected.map_or(usize::MAX, <[_]>::len)) {
            match self.step(&mut cluster, number, step).await {
                Ok(state) => states.push(state),
                Err(error) => {
                    dir.disable_cleanup(self.keep);
                    failure = Some(format!("in {} at step {number}, {step:?}: {error:#}", dir.path().display()));
                    break;
                }
            }
        }
        Ok(Outcome { states, failure, ran_pintle: matches!(cluster.program, Program::Pintle(_)) })
    }

    async fn step(&self, cluster: &mut Cluster, number: usize, step: &Step) -> Result<State> {
        operator::perform(cluster, number, step, self.successor).await?;
        let state = state::write_and_read(cluster, number).await?;
        if let Some(expected) = self.expected {
            state::ensure_same(&expected[number], &state).context("etcd served another state")?;
        }
        Ok(state)
    }
}
