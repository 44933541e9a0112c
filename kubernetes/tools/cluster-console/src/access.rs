//! Decides which requests reach the console. Every local user and every site in the browser can connect to its port.

use std::time::{Duration, SystemTime};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderName, StatusCode, header, uri::Authority};
use subtle::ConstantTimeEq as _;

use crate::error::Error;

/// A random bearer token that only this process knows. It means nothing to the API server.
pub struct Token {
    pub secret: String,
    /// Wall-clock time, because the monotonic clock stops while a laptop sleeps.
    pub expires: SystemTime,
}

impl Token {
    pub fn new(ttl: Duration) -> Self {
        Self { secret: BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()), expires: SystemTime::now() + ttl }
    }

    pub fn check(&self, headers: &HeaderMap) -> Result<(), Error> {
        let given = text(headers, &header::AUTHORIZATION).strip_prefix("Bearer ").unwrap_or_default();
        if !bool::from(given.as_bytes().ct_eq(self.secret.as_bytes())) {
            return Err(Error::new(StatusCode::UNAUTHORIZED, "the token is missing or wrong"));
        }
        if SystemTime::now() >= self.expires {
            return Err(Error::new(StatusCode::UNAUTHORIZED, "the link has expired"));
        }
        Ok(())
    }
}

/// Refuses requests from other sites, and other sites' names that resolve to loopback (DNS rebinding). Any port is
/// accepted, since an SSH tunnel may change it.
pub fn check_site(headers: &HeaderMap) -> Result<(), Error> {
    let host = text(headers, &header::HOST);
    let is_loopback = |authority: Authority| ["127.0.0.1", "localhost", "[::1]"].contains(&authority.host());
    if !host.parse().is_ok_and(is_loopback) {
        return Err(Error::new(StatusCode::FORBIDDEN, "the console answers only as 127.0.0.1, localhost or [::1]"));
    }
    if headers.contains_key(header::ORIGIN) && text(headers, &header::ORIGIN).strip_prefix("http://") != Some(host) {
        return Err(Error::new(StatusCode::FORBIDDEN, "the console does not answer other sites"));
    }
    Ok(())
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_the_whole_token_is_accepted_until_it_expires() {
        let mut token = Token::new(Duration::from_secs(3600));
        let right = format!("Bearer {}", token.secret);
        token.check(&headers(&[("authorization", &right)])).unwrap();
        token.check(&headers(&[])).unwrap_err();
        let other = format!("Bearer {}", Token::new(Duration::ZERO).secret);
        for wrong in ["Bearer ", &right[..right.len() - 1], &token.secret, &other] {
            token.check(&headers(&[("authorization", wrong)])).unwrap_err();
        }
        token.expires = SystemTime::now();
        assert_eq!(token.check(&headers(&[("authorization", &right)])).unwrap_err().message, "the link has expired");
    }

    #[test]
    fn only_loopback_names_and_the_own_origin_are_accepted() {
        for host in ["127.0.0.1:8001", "localhost:9", "[::1]:8001", "localhost"] {
            check_site(&headers(&[("host", host)])).unwrap();
            check_site(&headers(&[("host", host), ("origin", &format!("http://{host}"))])).unwrap();
        }
        for host in ["", "example.com:8001", "localhost.example.com", "localhost@example.com"] {
            check_site(&headers(&[("host", host)])).unwrap_err();
        }
        for origin in ["", "null", "http://127.0.0.1:8002", "https://example.com"] {
            check_site(&headers(&[("host", "127.0.0.1:8001"), ("origin", origin)])).unwrap_err();
        }
    }
}
