//! Runs the controllers only while this process holds the leader lease.

use std::sync::Arc;

use api_client::{BoxError, Client, EventRecorder, Kind, LeaderLease, Service, resource::LEASES};
use tokio_util::sync::CancellationToken;

use crate::{Error, Options, list, runner};

pub async fn run(options: &Options, identity: &str, stop: CancellationToken) -> Result<(), Error> {
    let (namespace, name) = (&options.lease.namespace, &options.lease.name);
    let mut lease =
        LeaderLease::new(options.client.clone(), namespace, name, identity).with_timings(options.lease_timings);
    if stop.run_until_cancelled(lease.acquire()).await.is_none() {
        return Ok(());
    }

    // Aborted tasks end a moment later, and event writers drain their queues, so the clients are cut off as well.
    let term = CancellationToken::new();
    let (client_for, own_term) = (options.client_for.clone(), term.clone());
    let leading = Options {
        client: until(&term, options.client.clone()),
        client_for: Arc::new(move |account| until(&own_term, client_for(account))),
        ..options.clone()
    };
    let announce = async {
        if let Some(Ok(object)) = stop.run_until_cancelled(leading.client.get(&LEASES, namespace, name)).await {
            let events = EventRecorder::new(leading.client.clone(), identity, "");
            events.event(&object, Kind::Normal, "LeaderElection", format!("{identity} became leader"));
        }
    };
    let leads = runner::leads(name);
    leads.set(1);
    let is_lost = {
        let _end_of_term = term.drop_guard();
        tokio::select! {
            biased;
            () = lease.hold() => true,
            _ = futures::future::join(announce, runner::run(&leading, list::ALL, stop.clone())) => false,
        }
    };
    leads.set(0);
    if is_lost {
        return Err(Error::LeaseLost);
    }
    lease.release().await;
    Ok(())
}

/// A client that sends nothing once `term` is cancelled.
fn until(term: &CancellationToken, client: Client) -> Client {
    let term = term.clone();
    Client::over(Service::new(tower::service_fn(move |request| {
        let (term, client) = (term.clone(), client.clone());
        async move {
            tokio::select! {
                biased;
                () = term.cancelled() => Err(BoxError::from("this process no longer holds the leader lease")),
                response = client.send(request) => response.map_err(crate::accounts::cause),
            }
        }
    })))
}
