//! client-go's `rest_client_*` series, for each component separately.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{Method, StatusCode, Uri};
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, core::Collector as _, histogram_opts, opts, proto::MetricFamily,
};

use super::Client;

const BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];
/// The series of these methods and codes are kept at hand, so that a common request needs no label lookup.
const METHODS: [Method; 5] = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
const CODES: [StatusCode; 4] = [StatusCode::OK, StatusCode::CREATED, StatusCode::NOT_FOUND, StatusCode::CONFLICT];

pub(super) struct Requests {
    totals: IntCounterVec,
    durations: HistogramVec,
    common_totals: [[OnceLock<IntCounter>; CODES.len()]; METHODS.len()],
    common_durations: [OnceLock<Histogram>; METHODS.len()],
}

impl Requests {
    fn new(host: &str) -> Self {
        let totals = opts!("rest_client_requests_total", "Requests to the API server, by method and status code.");
        let durations = histogram_opts!(
            "rest_client_request_duration_seconds",
            "Time until the API server's response begins.",
            BUCKETS.to_vec()
        );
        Self {
            totals: IntCounterVec::new(totals.const_label("host", host), &["code", "method"]).expect("valid names"),
            durations: HistogramVec::new(durations.const_label("host", host), &["verb"]).expect("valid names"),
            common_totals: Default::default(),
            common_durations: Default::default(),
        }
    }

    /// `code` is `None` if there was no response.
    pub(super) fn record(&self, method: &Method, code: Option<StatusCode>, took: Duration) {
        let duration = || self.durations.with_label_values(&[method.as_str()]);
        let total =
            || self.totals.with_label_values(&[code.as_ref().map_or("<error>", StatusCode::as_str), method.as_str()]);
        let row = METHODS.iter().position(|common| common == method);
        match row {
            Some(row) => self.common_durations[row].get_or_init(duration).observe(took.as_secs_f64()),
            None => duration().observe(took.as_secs_f64()),
        }
        match row.zip(CODES.iter().position(|common| Some(*common) == code)) {
            Some((row, column)) => self.common_totals[row][column].get_or_init(total).inc(),
            None => total().inc(),
        }
    }
}

impl Client {
    /// Counts the requests of this client and its later clones. Their label `host` is the server's address, or `local`
    /// for a client that was made with [`Client::over`].
    pub fn with_metrics(mut self) -> Self {
        let server = self.config.as_ref().and_then(|config| config.server.parse::<Uri>().ok());
        let host = server.as_ref().and_then(Uri::authority).map_or("local", |authority| authority.as_str());
        self.requests = Some(Arc::new(Requests::new(host)));
        self
    }

    /// Counts this client's requests together with those of `other`.
    pub fn with_metrics_of(mut self, other: &Self) -> Self {
        self.requests.clone_from(&other.requests);
        self
    }

    /// The `rest_client_*` series. There are none without [`Client::with_metrics`].
    pub fn request_metrics(&self) -> Vec<MetricFamily> {
        let collect = |requests: &Arc<Requests>| [requests.totals.collect(), requests.durations.collect()].concat();
        self.requests.as_ref().map(collect).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};

    use super::*;
    use crate::{Body, BoxError, Service, body, metrics::encode};

    #[tokio::test]
    async fn requests_are_counted_by_method_and_code() {
        let service = tower::service_fn(|request: Request<Body>| async move {
            let code: u16 = request.uri().path()[1..].parse()?;
            Ok::<_, BoxError>(Response::builder().status(code).body(body(""))?)
        });
        let uncounted = Client::over(Service::new(service));
        let client = uncounted.clone().with_metrics();
        let sibling = uncounted.clone().with_metrics_of(&client);
        for (client, method, path) in [
            (&client, Method::GET, "/200"),
            (&sibling, Method::GET, "/200"),
            (&uncounted, Method::GET, "/200"),
            (&client, Method::POST, "/503"),
            (&client, Method::HEAD, "/no-response"),
        ] {
            let _ = client.request_bytes(method, path, None).await;
        }
        let text = encode(client.request_metrics());
        for line in [
            r#"rest_client_requests_total{code="200",host="local",method="GET"} 2"#,
            r#"rest_client_requests_total{code="503",host="local",method="POST"} 1"#,
            r#"rest_client_requests_total{code="<error>",host="local",method="HEAD"} 1"#,
            r#"rest_client_request_duration_seconds_count{host="local",verb="GET"} 2"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }
}
