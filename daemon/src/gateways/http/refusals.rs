//! Records refused HTTP requests so that the doctor can report them.

use dsync_core::protocol::error::Cause;
use dsync_core::work::refusals::Refused;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};

use super::HttpState;
use super::problem::Problem;
use crate::inbound::refusals::is_refusal;
use crate::inbound::web_token::token;

/// The parts of a request that are needed to record its refusal.
pub(super) struct RequestSummary {
    method: Method,
    uri: Uri,
    authorization: Option<HeaderValue>,
    /// Whether dsync's web page sent the request. Such refusals are not recorded, because the page
    /// shows them to its user.
    is_from_web_page: bool,
}

impl RequestSummary {
    pub(super) fn from_request<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            authorization: headers.get(AUTHORIZATION).cloned(),
            is_from_web_page: headers
                .get("sec-fetch-site")
                .is_some_and(|site| site == "same-origin"),
        }
    }

    pub(super) fn record_refusal(self, state: &HttpState, problem: &Problem) {
        let fault = &problem.fault;
        let is_unknown =
            matches!(fault.cause(), Some(Cause::NoRoute { .. })) && self.uri != "/favicon.ico";
        // Retryable errors are not client mistakes, and a full queue has its own doctor finding.
        if !(is_refusal(fault.code) || is_unknown) || fault.retryable || self.is_from_web_page {
            return;
        }
        // Identify the route without the name and query string, which vary between requests.
        let route: Vec<&str> = self.uri.path().split('/').take(4).collect();
        let asked = &format!("{} {}", self.method, route.join("/"));
        let name = self.uri.path().splitn(5, '/').nth(4);
        let name = name.filter(|_| matches!(route.get(2), Some(&("lock" | "queue"))));
        let name = name.map(|name| percent_encoding::percent_decode_str(name).decode_utf8_lossy());
        let headers: HeaderMap =
            self.authorization.map(|it| (AUTHORIZATION, it)).into_iter().collect();
        let access = state.authenticator.admit(token(&headers).as_deref()).ok();
        let code = fault.code;
        let why = &fault.message;
        let fix = fault.hint.as_deref();
        let refused = Refused { protocol: "http", code, asked, name: name.as_deref(), why, fix };
        state.authenticator.record_refusal(access.as_ref().map(|it| it.caller()), refused);
    }
}
