//! The table of routes, made from the tables of verbs in `dsync_ops`.

use std::fmt;
use std::sync::LazyLock;

use dsync_core::Code;
use dsync_core::protocol::error::Cause;
use dsync_ops::parameters::Spec;
use dsync_ops::{Answer as _, Operation, Parameters, Route};
use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;

use super::context::Context;
use super::openapi::Responses;
use super::problem::{Problem, Result};
use super::reply::Reply;
use super::{HttpState, cache, cluster, index, page, probes};

/// A handler for authenticated callers.
pub(super) type PrivateHandler = fn(Context) -> BoxFuture<'static, dsync_ops::Result<Reply>>;

/// A handler that needs no token. Its answer must reveal nothing about the cluster.
pub(super) type PublicHandler = fn(&HttpState, &HeaderMap) -> dsync_ops::Result<Reply>;

/// A handler that needs no token and accepts any host name, because load balancers send whatever
/// they were configured with.
pub(super) type ProbeHandler =
    for<'a> fn(&'a HttpState, &'a HeaderMap) -> BoxFuture<'a, dsync_ops::Result<Reply>>;

/// The handler of a route.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Private(PrivateHandler),
    Public(PublicHandler),
    Probe(ProbeHandler),
}

/// A route with its handler and its description for `openapi.json`.
pub(super) struct Endpoint {
    pub(super) route: Route,
    pub(super) about: &'static str,
    pub(super) specs: &'static [Spec],
    /// The request headers that the route reads, with their descriptions.
    pub(super) headers: &'static [(&'static str, &'static str)],
    pub(super) responses: fn(&mut Responses),
    pub(super) handler: Handler,
}

/// A verb with a custom endpoint, for example to support headers or a rollback.
pub(super) trait OwnEndpoint {
    fn endpoint() -> Endpoint;
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.route.method.as_str(), self.route.path)
    }
}

impl Endpoint {
    /// Creates the default endpoint of a verb, which parses its parameters, runs it, and returns
    /// its document.
    pub(super) fn derived<O: Operation>() -> Self {
        Self::new::<O>(
            O::ROUTE,
            |to| to.add_document::<O::Answer>(200),
            |context| {
                Box::pin(async move {
                    let answer = context.parameters::<O>()?.run(&context.backend).await?;
                    answer.batch_error().map_or_else(|| Ok(context.reply(&answer)), Err)
                })
            },
        )
    }

    /// Creates an authenticated endpoint with the parameters `P`.
    pub(super) fn new<P: Parameters>(
        route: Route,
        responses: fn(&mut Responses),
        handler: PrivateHandler,
    ) -> Self {
        let about = P::ABOUT;
        let specs = P::specs();
        let handler = Handler::Private(handler);
        Self { route, about, specs, headers: &[], responses, handler }
    }

    /// Creates an endpoint that needs no token and has no parameters.
    pub(super) fn public(
        route: Route,
        about: &'static str,
        responses: fn(&mut Responses),
        handler: PublicHandler,
    ) -> Self {
        Self {
            route,
            about,
            specs: &[],
            headers: &[],
            responses,
            handler: Handler::Public(handler),
        }
    }

    /// Creates an endpoint for load balancers, which answers with text.
    pub(super) fn probe(route: Route, about: &'static str, handler: ProbeHandler) -> Self {
        let responses = Responses::add_plain_text;
        let handler = Handler::Probe(handler);
        Self { route, about, specs: &[], headers: &[], responses, handler }
    }

    fn paths(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.route.path).chain(self.route.alias)
    }

    /// Matches `path` against this route. Returns the name in the path, still percent-encoded, or
    /// an empty string if the route takes no name.
    fn match_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.paths().find_map(|own| match own.strip_suffix("{name}") {
            Some(begin) => path.strip_prefix(begin).filter(|name| !name.is_empty()),
            None => (path == own).then_some(""),
        })
    }
}

/// Generates the endpoints of a noun from its table of verbs. A verb marked `own` must implement
/// [`OwnEndpoint`].
macro_rules! endpoints {
    (@derived $verb:ty) => { Some(Endpoint::derived::<$verb>()) };
    (@own $verb:ty) => { Some(<$verb as OwnEndpoint>::endpoint()) };
    (@none $verb:ty) => { None };
    ($noun:ident: $($verb:ident $cli:ident $http:ident $effect:ident $unknown:ident;)*) => {
        vec![$(endpoints!(@$http dsync_ops::$noun::$verb)),*]
    };
}

/// Returns the endpoints of all routes.
pub(super) fn all() -> impl Iterator<Item = &'static Endpoint> {
    static ALL: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
        let verbs = [
            dsync_ops::lock_verbs!(endpoints),
            dsync_ops::queue_verbs!(endpoints),
            dsync_ops::cron_verbs!(endpoints),
            dsync_ops::job_verbs!(endpoints),
            dsync_ops::dlq_verbs!(endpoints),
            dsync_ops::cache_verbs!(endpoints),
            dsync_ops::raft_verbs!(endpoints),
            dsync_ops::cluster_verbs!(endpoints),
            dsync_ops::node_verbs!(endpoints),
        ];
        let verbs = verbs.into_iter().flatten().flatten();
        verbs
            .chain(cache::key_endpoints())
            .chain(cluster::endpoints())
            .chain(index::endpoints())
            .chain(page::endpoints())
            .chain(probes::endpoints())
            .collect()
    });
    ALL.iter()
}

/// Finds the route of a request, and the name in its path.
///
/// # Errors
/// Fails if no route has this path, or none accepts this method.
pub(super) fn find(method: &Method, path: &str) -> Result<(&'static Endpoint, String)> {
    if method == Method::OPTIONS && matches!(path, "/" | "*") {
        // The health checks of HAProxy and others send this request by default.
        return find(&Method::GET, probes::READY);
    }
    let wanted = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut others = Vec::new();
    for endpoint in all() {
        let Some(name) = endpoint.match_path(path) else { continue };
        if endpoint.route.method.as_str() == wanted {
            return Ok((endpoint, decode_name(name)?));
        }
        others.push(endpoint.route.method.as_str());
    }
    if others.is_empty() {
        let cause = Cause::NoRoute { path: path.chars().take(100).collect() };
        let problem = Problem::from(dsync_ops::Error::from_cause(Code::NotFound, cause));
        // With the code `not_found`, a client would take a wrong path for a missing key.
        return Err(problem.with_status_and_name(StatusCode::NOT_FOUND, "no_route").hint(if path == "/metrics" {
            "metrics have their own port: set METRICS_ADDR=0.0.0.0:9464 on the node, restart it, and scrape that port"
        } else {
            "GET /v1/openapi.json lists all routes; a name follows its verb: /v1/lock/acquire/NAME"
        }));
    }
    let allowed = others.join(", ");
    let problem = Problem::usage(format!("this route accepts {allowed}, not {method}"));
    Err(problem
        .with_status_and_name(StatusCode::METHOD_NOT_ALLOWED, "wrong_method")
        .with_allowed_methods(allowed))
}

/// Decodes a percent-encoded name.
fn decode_name(name: &str) -> Result<String> {
    let text = percent_decode_str(name).decode_utf8();
    text.map(String::from).map_err(|_| Problem::usage("the name in the path is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(method: &Method, path: &str) -> std::result::Result<(String, String), u16> {
        find(method, path)
            .map(|(endpoint, name)| (endpoint.route.path.to_owned(), name))
            .map_err(|problem| problem.status.as_u16())
    }

    #[test]
    fn name_is_the_percent_decoded_rest_of_the_path() {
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
    fn unknown_paths_get_404_and_wrong_methods_get_405() {
        for path in ["/v1/lock/aquire/a", "/v2/lock/acquire/a", "/v1/lock/show/", "/v1", "//", "*"]
        {
            assert_eq!(name(&Method::POST, path), Err(404), "{path}");
        }
        assert_eq!(name(&Method::GET, "/v1/lock/acquire/a"), Err(405));
        assert_eq!(name(&Method::POST, "/v1/lock/list"), Err(405));
        let by_alias = name(&Method::GET, "/v1/queue/dlq/list/q");
        assert_eq!(by_alias, Ok(("/v1/queue/dlq-list/{name}".to_owned(), "q".to_owned())));
        assert!(name(&Method::HEAD, "/v1/lock/list").is_ok());
    }

    #[test]
    fn routes_have_distinct_method_and_path() {
        let mut known: Vec<_> = all()
            .flat_map(|one| one.paths().map(|path| (path, one.route.method.as_str())))
            .collect();
        let count = known.len();
        known.sort_unstable();
        known.dedup();
        assert_eq!(known.len(), count);
    }
}
