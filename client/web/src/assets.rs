//! The files that browsers load. They are compiled into the program.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

macro_rules! files {
    ($($path:literal: $kind:ident,)*) => {
        &[$((concat!("/", $path), $kind, include_str!(concat!("../assets/", $path)))),*]
    };
}

/// The files with their paths and types.
static FILES: &[(&str, &str, &str)] = files! {
    "index.html": HTML,
    "icon.svg": SVG,
    "base.css": CSS,
    "graph.css": CSS,
    "logs.css": CSS,
    "panel.css": CSS,
    "views.css": CSS,
    "yard.css": CSS,
    "home.css": CSS,
    "ansi.js": SCRIPT,
    "api.js": SCRIPT,
    "applications.js": SCRIPT,
    "cluster.js": SCRIPT,
    "comb.js": SCRIPT,
    "condition.js": SCRIPT,
    "doctor.js": SCRIPT,
    "dom.js": SCRIPT,
    "graph.js": SCRIPT,
    "home.js": SCRIPT,
    "logbook.js": SCRIPT,
    "logs.js": SCRIPT,
    "main.js": SCRIPT,
    "node.js": SCRIPT,
    "operations.js": SCRIPT,
    "outage.js": SCRIPT,
    "overview.js": SCRIPT,
    "parts.js": SCRIPT,
    "plan.js": SCRIPT,
    "revisions.js": SCRIPT,
    "service.js": SCRIPT,
    "services.js": SCRIPT,
    "settings.js": SCRIPT,
    "source.js": SCRIPT,
    "stack.js": SCRIPT,
    "usage.js": SCRIPT,
    "volumes.js": SCRIPT,
    "words.js": SCRIPT,
    "yard.js": SCRIPT,
};

/// Returns the file with this path, or `None` if there is none.
pub fn find(path: &str) -> Option<Response> {
    let path = if path == "/" { "/index.html" } else { path };
    let (_, kind, content) = FILES.iter().find(|(known, ..)| *known == path)?;
    let mut response = Response::new(Body::from(Bytes::from_static(content.as_bytes())));
    *response.status_mut() = StatusCode::OK;
    let kind = HeaderValue::from_static(kind);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Some(response)
}
