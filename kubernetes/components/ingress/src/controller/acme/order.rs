//! The exchange with the authority (RFC 8555): the account, and one order for one name with an HTTP-01 challenge.

use std::{net::SocketAddr, time::Duration};

use api_client::Client;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;

use super::{
    Failure, Job, store,
    transport::{Transport, await_answers},
};
use crate::{
    certificate,
    config::Pem,
    plan::acme::{Authority, Wanted, challenge_path},
};

/// How long the nodes have to answer a new challenge.
const PATIENCE: Duration = Duration::from_secs(20);
/// ACME has no notifications, so an order is polled.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

/// What orders need of an account.
pub struct Registration {
    url: String,
    key: PrivatePkcs8KeyDer<'static>,
}

impl Registration {
    pub async fn account(&self, authority: &Authority, transport: &Transport) -> Result<Account, Failure> {
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        Ok(builder.from_parts(self.url.clone(), self.key.clone_key(), authority.directory.clone()).await?)
    }
}

/// Finds the account of the stored key, or creates it, and sets its address.
pub async fn register(client: &Client, authority: &Authority, transport: &Transport) -> Result<Registration, Failure> {
    let key = store::account_key(client, &authority.directory).await?;
    let keys = (Key::from_pkcs8_der(key.clone_key())?, key.clone_key().into());
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let (account, _) = builder.create_from_key(keys, authority.directory.clone()).await?;
    account.update_contacts(&[&format!("mailto:{}", authority.email)]).await?;
    Ok(Registration { url: account.id().into(), key })
}

/// Returns a certificate for a new key.
pub async fn obtain(
    client: &Client,
    job: &Job,
    registration: &Registration,
    transport: &Transport,
    wanted: &Wanted,
) -> Result<Pem, Failure> {
    let account = registration.account(&job.authority, transport).await?;
    let mut order = place(&account, &wanted.host).await?;
    let obtained = async {
        validate(client, &mut order, wanted, &job.addresses(wanted)).await?;
        finalize(&mut order, &wanted.host).await
    };
    let obtained = obtained.await;
    // Otherwise the name's next attempt would take two orders.
    if let Some(Ok(mut authorization)) = order.authorizations().next().await
        && matches!(authorization.status, AuthorizationStatus::Pending | AuthorizationStatus::Valid)
        && let Err(error) = authorization.deactivate().await
    {
        tracing::debug!(%error, host = wanted.host, "the ACME authorization was not deactivated");
    }
    obtained
}

/// Returns an order that rests on no earlier challenge. All namespaces share the account, so an authorization that an
/// interrupted order has left valid would give the certificate to another namespace's Gateway.
pub async fn place(account: &Account, host: &str) -> Result<Order, Failure> {
    let names = [Identifier::Dns(host.into())];
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await.ok_or(Failure::Challenge)??;
    if authorization.status != AuthorizationStatus::Valid {
        return Ok(order);
    }
    authorization.deactivate().await?;
    // If this one is valid too, the authority asks for no challenges.
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

pub async fn validate(
    client: &Client,
    order: &mut Order,
    wanted: &Wanted,
    nodes: &[SocketAddr],
) -> Result<(), Failure> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await.ok_or(Failure::Challenge)??;
    if authorization.status == AuthorizationStatus::Pending {
        let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(Failure::Challenge)?;
        let answer = challenge.key_authorization();
        challenge_path(answer.as_str()).ok_or(Failure::Challenge)?;
        store::add_challenge(client, wanted, answer.as_str()).await?;
        await_answers(nodes, &wanted.host, answer.as_str(), PATIENCE).await?;
        challenge.set_ready().await?;
    }
    let polled = order.poll_ready(&POLLING).await;
    if matches!(polled, Ok(OrderStatus::Ready)) {
        return Ok(());
    }
    // The challenge has the cause, such as a name that does not resolve. The order only says that it failed.
    if let Some(Ok(mut authorization)) = order.authorizations().next().await
        && let Ok(state) = authorization.refresh().await
        && let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.clone())
    {
        return Err(instant_acme::Error::Api(problem).into());
    }
    Err(polled.map_or_else(Failure::from, |_| Failure::Invalid))
}

async fn finalize(order: &mut Order, host: &str) -> Result<Pem, Failure> {
    let key = KeyPair::generate()?;
    let mut request = CertificateParams::new([host.to_owned()])?;
    request.distinguished_name = DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&key)?.der()).await?;
    let pem = Pem { chain: order.poll_certificate(&POLLING).await?, key: key.serialize_pem() };
    // A certificate that works is never replaced by one that does not.
    let is_usable = pem.load().is_ok_and(|loaded| certificate::covers(&loaded.cert[0], host));
    if is_usable { Ok(pem) } else { Err(Failure::Unusable) }
}
