//! One `GET` for a URL that the user has named, sent from this machine as by any client.

use std::{net::IpAddr, time::Duration};

use api_client::BoxError;
use http::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Response, Url, redirect::Policy};
use schema::{Object, ObjectExt as _};

use crate::{Error, Finding, explanation::REQUEST_REFUSED, machine, reader::Reader, text::list};

const TIMEOUT: Duration = Duration::from_secs(10);
const QUOTED_CHARS_MAX: usize = 200;

/// A name that does not resolve is tried at the address in `object`'s status, so that a site can be tested before its
/// DNS record exists. With `connects`, a request that gets no response from the program makes the reader try the ports.
pub async fn finding(
    reader: &mut Reader<'_>,
    object: &Object,
    text: &str,
    connects: bool,
) -> Result<Option<Finding>, Error> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| Error::Invalid(format!("{text:?} is not a URL with http:// or https://")))?;
    let mut address: Option<IpAddr> = None;
    let mut detour: Option<String> = None;
    let own = addresses(object);
    let mut tried =
        Vec::from_iter(url.host_str().and_then(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().ok()));
    if let Some((name, first)) = url.domain().zip(own.first()) {
        if let Ok(found) = tokio::net::lookup_host((name, 0)).await {
            tried.extend(found.map(|it| it.ip()));
            detour = describe_detour(name, &tried, &own);
        } else {
            tried.push(*first);
            address = Some(*first);
            reader.not_tried(format!("the name {name}, which does not resolve here (the request went to {first})"));
        }
    }
    // The rest of the URL may have a password or a token.
    let request = format!("GET {}{}", url.origin().ascii_serialization(), url.path());
    let response = match get(&url, address).await {
        Ok(response) => response,
        Err(error) => {
            reader.tries_ports = connects;
            let error: &(dyn std::error::Error + 'static) = &*error;
            let root = std::iter::successors(Some(error), |error| error.source()).last().map(ToString::to_string);
            let cause = format!("{request} fails from this machine.");
            let finding = match machine::at_address(reader, &tried).await {
                Some(silent) => silent.with([cause]),
                None => Finding::new("RequestFailed", cause, ""),
            };
            return Ok(Some(finding.with(root).with(detour)));
        }
    };
    let status = response.status();
    reader.checked(format!("{request} ({status})"));
    if let Some(location) = response.headers().get(LOCATION).and_then(|it| it.to_str().ok()) {
        reader.not_tried(format!("its redirect to {}", location.split('?').next().unwrap_or_default()));
    }
    let (reason, next) = match status.as_u16() {
        502..=504 => {
            reader.tries_ports = connects;
            ("ErrorResponse", "A proxy gives this status when the program does not respond. Check the program's port.")
        }
        400 | 404 | 500.. => {
            ("ErrorResponse", "The program's log shows whether the request has arrived, and with which path.")
        }
        401.. => (REQUEST_REFUSED, ""),
        _ => return Ok(None),
    };
    let quoted = first_line(response, &url).await.map(|line| format!("| {line}"));
    Ok(Some(Finding::new(reason, format!("{request} is answered with {status}."), next).with(quoted).with(detour)))
}

/// A proxy names the cause of its own error in a line of plain text. A program may echo the URL's secrets there.
async fn first_line(mut response: Response, url: &Url) -> Option<String> {
    let is_plain = response.headers().get(CONTENT_TYPE)?.as_bytes().starts_with(b"text/plain");
    if !is_plain || url.query().is_some() || !url.username().is_empty() || url.password().is_some() {
        return None;
    }
    let start = response.chunk().await.ok()??;
    Some(String::from_utf8_lossy(&start).lines().next()?.chars().take(QUOTED_CHARS_MAX).collect())
}

fn addresses(object: &Object) -> Vec<IpAddr> {
    let of_ingress = object.items("/status/loadBalancer/ingress").iter().map(|it| it.text("/ip"));
    let of_gateway = object.items("/status/addresses").iter().map(|it| it.text("/value"));
    of_ingress.chain(of_gateway).filter_map(|it| it.parse().ok()).collect()
}

/// Another address is right behind NAT or a CDN, so it is only a detail of a request that has failed.
fn describe_detour(name: &str, found: &[IpAddr], own: &[IpAddr]) -> Option<String> {
    let is_direct = found.iter().all(|address| own.contains(address));
    (!is_direct).then(|| format!("{name} resolves to {}. The cluster serves it at {}.", list(found), list(own)))
}

async fn get(url: &Url, address: Option<IpAddr>) -> Result<Response, BoxError> {
    let tls = trust::ServerVerifier::new(trust::system_roots()).into_client().with_no_client_auth();
    let mut client = reqwest::Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none());
    if let Some((name, address)) = url.domain().zip(address) {
        client = client.no_proxy().resolve(name, (address, 0).into());
    }
    Ok(client.timeout(TIMEOUT).build()?.get(url.clone()).send().await.map_err(reqwest::Error::without_url)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_leads_elsewhere_is_described() {
        let own = addresses(&serde_json::json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}));
        assert_eq!(describe_detour("a.test", &own, &own), None);
        let detour = describe_detour("a.test", &[IpAddr::from([192, 0, 2, 9])], &own);
        assert_eq!(detour.unwrap(), "a.test resolves to 192.0.2.9. The cluster serves it at 192.0.2.1.");
    }
}
