//! The console's static files. They are served as written, without a build step.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($name:literal, $content_type:expr) => {
        (concat!("/assets/", $name), $content_type, include_str!(concat!("assets/", $name)))
    };
}

/// The URL path, content type and contents of each file.
const ASSETS: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("assets/index.html")),
    asset!("console.css", CSS),
    asset!("logo.svg", "image/svg+xml"),
    asset!("api.js", JAVASCRIPT),
    asset!("chart.js", JAVASCRIPT),
    asset!("cluster.js", JAVASCRIPT),
    asset!("dom.js", JAVASCRIPT),
    asset!("format.js", JAVASCRIPT),
    asset!("history.js", JAVASCRIPT),
    asset!("main.js", JAVASCRIPT),
    asset!("pages/events.js", JAVASCRIPT),
    asset!("pages/jobs.js", JAVASCRIPT),
    asset!("pages/nodes.js", JAVASCRIPT),
    asset!("pages/overview.js", JAVASCRIPT),
    asset!("pages/replication.js", JAVASCRIPT),
    asset!("pages/sessions.js", JAVASCRIPT),
    asset!("pages/shards.js", JAVASCRIPT),
    asset!("pages/statements.js", JAVASCRIPT),
    asset!("pages/tables.js", JAVASCRIPT),
    asset!("uplot/LICENSE", "text/plain; charset=utf-8"),
    asset!("uplot/uPlot.iife.min.js", JAVASCRIPT),
    asset!("uplot/uPlot.min.css", CSS),
];

pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.iter().fold(Router::new(), |router, &(path, content_type, contents)| {
        router.route(path, get(move || async move { ([(CONTENT_TYPE, content_type)], contents) }))
    })
}
