//! Tells the doctor of HTTP requests that were refused.

use dsync_core::error::Cause;
use dsync_core::work::refusals::Refused;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};

use super::HttpState;
use super::problem::Problem;
use crate::inbound::refusals::is_refusal;
use crate::inbound::web_token::token;

/// What is kept of a request until it is answered.
pub(super) struct Asked {
    method: Method,
    uri: Uri,
    authorization: Option<HeaderValue>,
    /// The page shows its errors to the person in front of it.
    is_of_the_page: bool,
}

impl Asked {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            authorization: headers.get(AUTHORIZATION).cloned(),
            is_of_the_page: headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin"),
        }
    }

    pub(super) fn note(self, state: &HttpState, problem: &Problem) {
        let fault = &problem.fault;
        let is_unknown =
            matches!(fault.cause(), Some(Cause::NoRoute { .. })) && self.uri != "/favicon.ico";
        // What may be retried is no mistake, and a full queue has a finding of its own.
        if !(is_refusal(fault.code) || is_unknown) || fault.retryable || self.is_of_the_page {
            return;
        }
        // Without the name and the query, which differ from request to request.
        let route: Vec<&str> = self.uri.path().split('/').take(4).collect();
        let asked = &format!("{} {}", self.method, route.join("/"));
        let name = self.uri.path().splitn(5, '/').nth(4);
        let name = name.filter(|_| matches!(route.get(2), Some(&("lock" | "queue"))));
        let name = name.map(|name| percent_encoding::percent_decode_str(name).decode_utf8_lossy());
        let headers: HeaderMap =
            self.authorization.map(|it| (AUTHORIZATION, it)).into_iter().collect();
        let access = state.authenticator.admit(token(&headers).as_deref()).ok();
        let (code, why, fix) = (fault.code, &fault.message, fault.hint.as_deref());
        let refused = Refused { protocol: "http", code, asked, name: name.as_deref(), why, fix };
        state.authenticator.refused(access.as_ref().map(|it| it.caller()), refused);
    }
}
