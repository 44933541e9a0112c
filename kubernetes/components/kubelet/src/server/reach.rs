//! `/reach?address=IP&address=IP`: whether packets get from this node to these addresses and back. `rudder why` tests
//! the pod network between two nodes with it. Upstream has no such path.
//!
//! The caller cannot choose the port, and no data is sent or read.

use std::{io::ErrorKind, net::IpAddr, time::Duration};

use futures::future::join_all;
use serde_json::Value;
use tokio::net::TcpStream;

use super::HttpError;

/// Nothing is expected to listen here, so the kernel at the other end answers.
const CLOSED_PORT: u16 = 1;
/// Long enough for TCP to repeat a lost SYN twice.
const TIMEOUT: Duration = Duration::from_secs(4);
const ADDRESSES_MAX: usize = 32;

/// Returns a string for each address: `refused`, `open`, or why nothing came back.
pub async fn handle(query: &str) -> Result<Value, HttpError> {
    let mut attempts = Vec::new();
    for address in addresses(query)? {
        attempts.push(connect(address));
    }
    Ok(Value::from(join_all(attempts).await))
}

fn addresses(query: &str) -> Result<Vec<IpAddr>, HttpError> {
    let mut addresses = Vec::new();
    for (_, text) in form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| *key == "address") {
        let address = text.parse::<IpAddr>().ok().filter(|address| may_be_of_pod(*address));
        addresses.push(address.ok_or_else(|| HttpError::bad_request(format!("{text:?} is not a pod's address")))?);
    }
    if addresses.len() > ADDRESSES_MAX {
        return Err(HttpError::bad_request(format!("more than {ADDRESSES_MAX} addresses")));
    }
    Ok(addresses)
}

fn may_be_of_pod(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

async fn connect(address: IpAddr) -> String {
    match tokio::time::timeout(TIMEOUT, TcpStream::connect((address, CLOSED_PORT))).await {
        Ok(Ok(_)) => "open".to_owned(),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => "refused".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {TIMEOUT:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_addresses_that_pods_can_have_are_taken() {
        assert_eq!(addresses("address=10.244.1.2&port=22&address=fd00%3A%3A2").unwrap().len(), 2);
        for bad in ["127.0.0.1", "::ffff:127.0.0.1", "169.254.0.9", "fe80::1", "0.0.0.0", "10.244.1.2:22", "web"] {
            assert_eq!(addresses(&format!("address={bad}")).unwrap_err().0, 400, "{bad}");
        }
        addresses(&"address=10.244.1.2&".repeat(ADDRESSES_MAX + 1)).unwrap_err();
    }
}
