//! The page's files, compiled in. They hold no data, and are served without the token.

use axum::{Router, routing::get};
use http::header;

macro_rules! files {
    ($directory:literal: $($name:literal),*) => {
        [$(($name, include_str!(concat!($directory, $name)))),*]
    };
}

const OWN: &[(&str, &str)] = &files!("../page/":
    "index.html", "icon.svg", "rudder.css", "api.js", "app.js", "explanation.js", "format.js", "history.js", "list.js",
    "logs.js", "object.js", "overview.js", "search.js", "usage.js"
);
const SHARED_WITH_PINTLE: &[(&str, &str)] = &files!("../../../../server/src/console/page/":
    "style.css", "bytes.js", "diff.js", "dom.js", "live.js", "place.js", "plot.js", "update.js"
);

pub fn routes() -> Router {
    OWN.iter().chain(SHARED_WITH_PINTLE).fold(Router::new(), |routes, &(name, content)| {
        let (path, content_type) = match name.rsplit('.').next() {
            Some("html") => ("", "text/html; charset=utf-8"),
            Some("css") => (name, "text/css; charset=utf-8"),
            Some("svg") => (name, "image/svg+xml"),
            _ => (name, "text/javascript; charset=utf-8"),
        };
        routes.route(&format!("/{path}"), get(move || async move { ([(header::CONTENT_TYPE, content_type)], content) }))
    })
}
