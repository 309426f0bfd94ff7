//! The routes. Pure: a method and a path in, what to do out.

use std::fmt;

use dsync_core::Code;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;

use super::Door;
use super::context::Asked;
use super::parameters::Takes;
use super::problem::{Problem, Result};
use super::reply::Reply;
use super::{cache, cluster, index, lock, queue};

/// Answers a request.
pub(super) type Answer = fn(Asked) -> BoxFuture<'static, Result<Reply>>;

/// Answers a request that everybody may make, by its headers.
pub(super) type Say = fn(&Door, &HeaderMap) -> Result<Reply>;

/// Who may ask, and what answers.
#[derive(Clone, Copy)]
pub(super) enum Act {
    /// Callers that the node lets in.
    Node(Answer),
    /// Everybody: the answer says nothing of the cluster.
    Public(Say),
}

/// What the body of a request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holds {
    /// A JSON object with parameters.
    Parameters,
    /// The payload, whatever its type.
    Payload,
}

/// A way to ask for something.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) method: &'static str,
    /// `{name}` at the end stands for the rest of the path, with its slashes.
    pub(super) path: &'static str,
    pub(super) takes: Takes,
    pub(super) body: Holds,
    pub(super) act: Act,
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

impl Route {
    /// For requests that only read.
    pub(super) const fn get(path: &'static str, takes: Takes, answer: Answer) -> Self {
        Self { method: "GET", path, takes, body: Holds::Parameters, act: Act::Node(answer) }
    }

    /// For all others.
    pub(super) const fn post(path: &'static str, takes: Takes, answer: Answer) -> Self {
        Self { method: "POST", ..Self::get(path, takes, answer) }
    }

    /// Sets what the path names.
    pub(super) const fn put(path: &'static str, takes: Takes, answer: Answer) -> Self {
        Self { method: "PUT", ..Self::get(path, takes, answer) }
    }

    /// Removes what the path names.
    pub(super) const fn delete(path: &'static str, takes: Takes, answer: Answer) -> Self {
        Self { method: "DELETE", ..Self::get(path, takes, answer) }
    }

    /// The body is a payload.
    pub(super) const fn payload(self) -> Self {
        Self { body: Holds::Payload, ..self }
    }

    /// For everybody.
    pub(super) const fn public(path: &'static str, answer: Say) -> Self {
        let (method, body, act) = ("GET", Holds::Parameters, Act::Public(answer));
        Self { method, path, takes: &[], body, act }
    }

    /// The name in a path of this route, still encoded: an empty one if the route has none.
    fn name_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        match self.path.strip_suffix("{name}") {
            Some(begin) => path.strip_prefix(begin).filter(|name| !name.is_empty()),
            None => (path == self.path).then_some(""),
        }
    }
}

/// All routes.
pub(super) fn all() -> impl Iterator<Item = &'static Route> {
    [index::ROUTES, lock::ROUTES, queue::ROUTES, cache::ROUTES, cluster::ROUTES]
        .into_iter()
        .flatten()
}

/// Finds the route of a request, and the name in its path.
///
/// # Errors
/// There is no such path, or none with that method.
pub(super) fn find(method: &Method, path: &str) -> Result<(&'static Route, String)> {
    let asked = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut others = Vec::new();
    for route in all() {
        let Some(name) = route.name_in(path) else { continue };
        if route.method == asked {
            return Ok((route, decoded(name)?));
        }
        others.push(route.method);
    }
    if others.is_empty() {
        let shown: String = path.chars().take(100).collect();
        return Err(Problem::new(Code::NotFound, format!("there is no {shown}")).hint(
            "GET /v1/openapi.json lists all routes; a name follows its verb: /v1/lock/acquire/NAME",
        ));
    }
    let allowed = others.join(", ");
    let problem = Problem::usage(format!("this route wants {allowed}, not {method}"));
    Err(problem.named(StatusCode::METHOD_NOT_ALLOWED, "wrong_method").allow(allowed))
}

/// A name without its percent signs.
fn decoded(name: &str) -> Result<String> {
    let text = percent_decode_str(name).decode_utf8();
    text.map(String::from).map_err(|_| Problem::usage("the name in the path is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(method: &Method, path: &str) -> std::result::Result<(String, String), u16> {
        find(method, path)
            .map(|(route, name)| (route.path.to_owned(), name))
            .map_err(|problem| problem.status.as_u16())
    }

    #[test]
    fn the_rest_of_the_path_is_the_name() {
        const PATH: &str = "/v1/lock/acquire/{name}";
        for (path, want) in [
            ("/v1/lock/acquire/deploy", "deploy"),
            ("/v1/lock/acquire/deploy/prod", "deploy/prod"),
            ("/v1/lock/acquire/a//b/", "a//b/"),
            ("/v1/lock/acquire//a", "/a"),
            ("/v1/lock/acquire/a%2F%2Fb%20c%3F", "a//b c?"),
            ("/v1/lock/acquire/%C3%A9", "é"),
            ("/v1/lock/acquire/../x", "../x"),
            ("/v1/lock/acquire/100%", "100%"),
        ] {
            let found = name(&Method::POST, path);
            assert_eq!(found, Ok((PATH.to_owned(), want.to_owned())), "{path}");
        }
        let group = ("/v1/lock/acquire".to_owned(), String::new());
        assert_eq!(name(&Method::POST, "/v1/lock/acquire"), Ok(group));
        assert_eq!(name(&Method::POST, "/v1/lock/acquire/%FF"), Err(400));
    }

    #[test]
    fn other_paths_and_methods_are_refused() {
        for path in ["/v1/lock/aquire/a", "/v2/lock/acquire/a", "/v1/lock/show/", "/v1", "//", "*"]
        {
            assert_eq!(name(&Method::POST, path), Err(404), "{path}");
        }
        assert_eq!(name(&Method::GET, "/v1/lock/acquire/a"), Err(405));
        assert_eq!(name(&Method::POST, "/v1/lock/list"), Err(405));
        assert!(name(&Method::HEAD, "/v1/lock/list").is_ok());
    }

    #[test]
    fn no_two_routes_are_one() {
        let mut known: Vec<_> = all().map(|route| (route.path, route.method)).collect();
        let count = known.len();
        known.sort_unstable();
        known.dedup();
        assert_eq!(known.len(), count);
    }
}
