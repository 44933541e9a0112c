//! Cross-origin resource sharing (CORS): `--cors-allowed-origins`.

use http::{HeaderMap, HeaderValue, header};

pub fn allow(origin: HeaderValue, response: &mut HeaderMap) {
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    let headers = "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, \
                   Authorization, X-Requested-With, If-Modified-Since";
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
    ] {
        response.insert(name, HeaderValue::from_static(value));
    }
}
