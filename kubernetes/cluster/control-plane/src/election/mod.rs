//! Leader election among the servers, for everything that must run only once in a cluster.
//!
//! The Leases are ordinary ones, for which upstream's components can compete. Between Rudder's servers safety does not
//! depend on clocks: the store checks the Lease in the transaction of each write ([`apiserver::Fence`]). So a Lease is
//! taken over as soon as its holder's API server has dropped out, and renewals can be rare.

mod candidate;

use std::sync::Arc;

use api_client::{Body, BoxError, Client, Error, Service};
use apiserver::Fence;
use host::supervisor::Supervisor;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::candidate::Candidate;

/// The time from one acquisition of a Lease until its loss or release.
#[derive(Clone)]
pub struct Term {
    fence: Fence,
    ended: CancellationToken,
    /// The Lease is released when these have finished.
    tasks: TaskTracker,
}

impl Term {
    /// Returns a client whose writes commit only during this term. It uses the same informers.
    pub fn fence(&self, client: &Client) -> Client {
        let term = self.clone();
        let inner = client.clone();
        let service = tower::service_fn(move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(term.fence.clone());
            let ended = term.ended.clone();
            let inner = inner.clone();
            async move {
                match ended.run_until_cancelled(inner.send(request)).await {
                    Some(Ok(response)) => Ok(response),
                    Some(Err(Error::Transport(cause))) => Err(cause),
                    Some(Err(error)) => Err(error.into()),
                    None => Err(BoxError::from("this server no longer holds the leader lease")),
                }
            }
        });
        Client::over(Service::new(service)).with_informers_of(client)
    }
}

/// This server's terms for one Lease.
#[derive(Clone)]
pub struct Leadership(watch::Receiver<Option<Term>>);

impl Leadership {
    /// Like [`Supervisor::spawn`], but runs the component once in each term, and drops it when the Lease is lost.
    pub fn spawn<E, F>(
        &self,
        supervisor: &mut Supervisor,
        name: &'static str,
        run: impl Fn(Term, CancellationToken) -> F + Send + Sync + 'static,
    ) where
        E: std::fmt::Display + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let leadership = self.clone();
        let run = Arc::new(run);
        supervisor.spawn(name, move |stop| {
            let mut leadership = leadership.clone();
            let run = run.clone();
            async move {
                while let Some(Some(term)) = stop.run_until_cancelled(leadership.current_term()).await {
                    let running = term.tasks.token();
                    let own_stop = stop.child_token();
                    let stops_background_tasks = own_stop.clone().drop_guard();
                    term.ended.run_until_cancelled(run(term.clone(), own_stop)).await.transpose()?;
                    drop((running, stops_background_tasks));
                    stop.run_until_cancelled(term.ended.cancelled()).await;
                }
                Ok::<_, E>(())
            }
        });
    }

    /// Waits until this server leads. `None` once it has left the election.
    async fn current_term(&mut self) -> Option<Term> {
        let is_current = |term: &Option<Term>| term.as_ref().is_some_and(|term| !term.ended.is_cancelled());
        self.0.wait_for(is_current).await.ok()?.clone()
    }
}
