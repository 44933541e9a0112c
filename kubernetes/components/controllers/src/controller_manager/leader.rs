//! Runs the controllers only while this process holds the leader lease.

use std::sync::Arc;

use api_client::{LeaderLease, LeaseLost, Term};
use tokio_util::sync::CancellationToken;

use super::{Error, Options, run_controllers};
use crate::runner;

pub async fn run(options: &Options, identity: &str, stop: CancellationToken) -> Result<(), Error> {
    let namespace = &options.lease.namespace;
    let name = &options.lease.name;
    let lease = LeaderLease::new(options.client.clone(), namespace, name, identity).with_timings(options.lease_timings);
    let leads = runner::leads(name);
    let work = async |term: Term| {
        let client = term.fence(&options.client);
        let client_for = options.client_for.clone();
        let client_for = Arc::new(move |account: &str| term.fence(&client_for(account)));
        leads.set(1);
        let fenced = Options { client, client_for, ..options.clone() };
        run_controllers(&fenced, stop.clone()).await;
    };
    let result = lease.lead(identity, &stop, work).await;
    leads.set(0);
    result.map_err(|LeaseLost| Error::LeaseLost)
}
