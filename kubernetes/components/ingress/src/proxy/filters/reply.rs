//! A response of the proxy itself.

use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, LOCATION},
};

use crate::{pattern::TooCostly, proxy::body::UploadFault};

#[derive(Debug)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub body: Bytes,
}

impl Reply {
    pub fn empty(status: StatusCode) -> Self {
        Self { status, headers: Vec::new(), body: Bytes::new() }
    }

    pub fn error(status: StatusCode, cause: &str) -> Self {
        Self { body: format!("{status}: {cause}\n").into(), ..Self::empty(status) }
    }

    pub fn bad_request(cause: &str) -> Self {
        Self::error(StatusCode::BAD_REQUEST, cause)
    }

    pub fn redirect(status: StatusCode, location: Vec<u8>) -> Self {
        match location.try_into() {
            Ok(location) => Self::empty(status).with(LOCATION, location),
            Err(_) => Self::bad_request("the request's target is invalid"),
        }
    }

    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// A gRPC client gets an error as a status of its own protocol, so that it can show the cause.
    pub fn into_response(self, is_grpc: bool) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        let headers = response.headers_mut();
        for (name, value) in self.headers {
            headers.append(name, value);
        }
        if is_grpc && self.status.as_u16() >= 400 {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert("grpc-status", grpc_code(self.status).into());
            const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'%');
            if let Ok(message) = percent_encoding::percent_encode(self.body.trim_ascii(), ESCAPED).to_string().parse() {
                headers.insert("grpc-message", message);
            }
            return response;
        }
        if !self.body.is_empty() {
            headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("text/plain"));
        }
        (*response.status_mut(), *response.body_mut()) = (self.status, self.body);
        response
    }
}

fn grpc_code(status: StatusCode) -> u16 {
    match status.as_u16() {
        504 => 4,        // DEADLINE_EXCEEDED
        403 => 7,        // PERMISSION_DENIED
        413 => 8,        // RESOURCE_EXHAUSTED
        404 | 501 => 12, // UNIMPLEMENTED
        400 => 13,       // INTERNAL
        401 => 16,       // UNAUTHENTICATED
        _ => 14,         // UNAVAILABLE, which Gateway API also asks for in place of 500
    }
}

impl From<UploadFault> for Reply {
    fn from(fault: UploadFault) -> Self {
        let status = match fault {
            UploadFault::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            UploadFault::Stalled => StatusCode::REQUEST_TIMEOUT,
            UploadFault::Aborted => StatusCode::BAD_REQUEST,
            UploadFault::NoRoom => StatusCode::INSUFFICIENT_STORAGE,
            UploadFault::Disk(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::error(status, &fault.to_string())
    }
}

impl From<TooCostly> for Reply {
    fn from(_: TooCostly) -> Self {
        Self::error(StatusCode::INTERNAL_SERVER_ERROR, "a pattern takes too long for this request")
    }
}
