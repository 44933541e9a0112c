//! One round of orders, between two writes of the backoff.

use std::time::Duration;

use api_client::Client;
use api_types::core::Secret;
use futures::future::join_all;
use http_client::Proxies;

use super::{
    Failure, Job,
    backoff::{ACCOUNT_DELAYS, Backoff},
    now, order, store,
    transport::Transport,
};
use crate::plan::acme::{Wanted, digest};

/// Bounds an order whose authority answers each request slowly.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Round<'a> {
    /// The stored certificate, or the cause and the time of the next attempt. It is empty if all must wait.
    pub outcomes: Vec<(&'a Wanted, Result<Secret, (String, i64)>)>,
    /// Those that wait, with the end of their backoff, or without one if the limit on orders is reached.
    pub waiting: Vec<(&'a Wanted, Option<i64>)>,
}

/// Orders those of `due` that the backoff allows. After an error nothing was ordered.
pub async fn run<'a>(client: &Client, job: &Job, due: &[&'a Wanted]) -> Result<Round<'a>, Failure> {
    let authority = &job.authority;
    let mut backoff = store::read_backoff(client).await?;
    backoff.prune(&authority.directory, now());
    // A corrected setting is tried at once.
    let account = format!("account-{}", digest(&[&authority.email, authority.ca.as_deref().unwrap_or_default()]));
    let chosen = if backoff.until(&account) <= now() { backoff.choose(due, now()) } else { Vec::new() };
    if chosen.is_empty() {
        let until = |wanted: &Wanted| backoff.until(&wanted.name).max(backoff.until(&account));
        let waiting = due.iter().map(|wanted| (*wanted, Some(until(wanted)).filter(|until| *until > now())));
        return Ok(Round { outcomes: Vec::new(), waiting: waiting.collect() });
    }
    let transport = Transport::new(authority, Proxies::from_env())?;
    backoff.begin(&account, ACCOUNT_DELAYS, now());
    store::write_backoff(client, &backoff).await?;
    let registration = match order::register(client, authority, &transport).await {
        Ok(registration) => registration,
        Err(failure) => {
            if let Some(refusal) = transport.refusal() {
                backoff.postpone(&account, refusal.seconds, now());
                store::write_backoff(client, &backoff).await?;
            }
            let failed = |wanted| (wanted, Err((failure.to_string(), backoff.until(&account))));
            return Ok(Round { outcomes: chosen.into_iter().map(failed).collect(), waiting: Vec::new() });
        }
    };
    store::clear_challenges(client).await?;
    backoff.succeed(&account);
    chosen.iter().for_each(|wanted| backoff.begin_order(wanted, now()));
    store::write_backoff(client, &backoff).await?;

    let transports: Vec<Transport> = chosen.iter().map(|_| transport.fork()).collect();
    let mut orders = Vec::new();
    for (wanted, transport) in chosen.iter().zip(&transports) {
        let obtained = order::obtain(client, job, &registration, transport, wanted);
        orders.push(async move {
            // An authority that hangs sends no event.
            let pem = tokio::time::timeout(ORDER_TIMEOUT, obtained).await.map_err(|_| Failure::Timeout)??;
            Ok(store::write_certificate(client, wanted, &authority.directory, &pem).await?)
        });
    }
    let results: Vec<Result<Secret, Failure>> = join_all(orders).await;

    let mut outcomes = Vec::new();
    for ((wanted, transport), result) in chosen.into_iter().zip(transports).zip(results) {
        if let Some(refusal) = transport.refusal() {
            backoff.postpone(if refusal.is_overload { &account } else { &wanted.name }, refusal.seconds, now());
        }
        // A certificate that is due on arrival, as under a wrong clock, keeps its backoff.
        if result.as_ref().is_ok_and(|secret| store::renewal_time(secret, &authority.directory) > now()) {
            backoff.succeed(&wanted.name);
        }
        let until = backoff.until(&wanted.name).max(backoff.until(&account));
        outcomes.push((wanted, result.map_err(|failure| (failure.to_string(), until))));
    }
    finish(client, &backoff).await;
    Ok(Round { outcomes, waiting: Vec::new() })
}

/// If this fails, the orders stay counted as failed, and the next round clears the challenges.
async fn finish(client: &Client, backoff: &Backoff) {
    if let Err(error) = store::write_backoff(client, backoff).await.and(store::clear_challenges(client).await) {
        tracing::warn!(%error, "the outcome of ACME orders was not recorded");
    }
}
