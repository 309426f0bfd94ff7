//! The static files of the web page. They reveal nothing about the cluster, so they need no token.

use http::request::Parts;
use http::{HeaderValue, Method, header};

use crate::gateways::http::reply::Reply;

/// The content security policy. It forbids external resources, turning text into markup or code,
/// and framing by other pages.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embedded {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/page/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = embedded! {
    "index.html" "icon.svg" "style.css" "narrow.css"
    "act.js" "api.js" "dom.js" "format.js" "live.js" "main.js" "parts.js" "place.js" "plot.js"
    "views/cache.js" "views/doctor.js" "views/job.js" "views/jobs.js" "views/locks.js"
    "views/nodes.js" "views/obstacles.js" "views/overview.js" "views/queue.js" "views/queues.js" "views/sign-in.js"
    "views/usage.js" "views/workers.js"
};

/// Returns the static file that a request asks for, if any.
pub(in crate::gateways::http) fn find_static_file(head: &Parts) -> Option<Reply> {
    let name = match head.uri.path() {
        "/" if wants_html(head) => "index.html",
        path => path.strip_prefix("/page/").filter(|name| *name != "index.html")?,
    };
    let is_read = head.method == Method::GET || head.method == Method::HEAD;
    let (_, text) = FILES.iter().find(|(own, _)| is_read && *own == name)?;
    let of = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let reply = Reply::bytes(HeaderValue::from_static(of), *text);
    Some(reply.header(header::CONTENT_SECURITY_POLICY, POLICY))
}

fn wants_html(head: &Parts) -> bool {
    let accepted = head.headers.get(header::ACCEPT).and_then(|types| types.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/html"))
}
