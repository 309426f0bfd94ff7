//! The trait that every verb implements, and the HTTP route of a verb.

use crate::{Answer, Backend, Parameters, Result};

/// A verb. The type that implements it holds its parameters.
pub trait Operation: Parameters + Send + 'static {
    /// The HTTP route of the verb.
    const ROUTE: Route;

    /// The result type of the verb.
    type Answer: Answer;

    /// Executes the verb.
    fn run(self, backend: &dyn Backend) -> impl Future<Output = Result<Self::Answer>> + Send;
}

/// An HTTP method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// The method for verbs that only read.
    Get,
    /// The method for verbs that no other method fits.
    Post,
    /// Sets the resource that the path names.
    Put,
    /// Removes the resource that the path names.
    Delete,
}

impl Method {
    /// Returns the method name as it appears in an HTTP request.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// The method and path of a verb.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    /// The method.
    pub method: Method,
    /// The URL path. A trailing `{name}` matches the rest of the path, including slashes.
    pub path: &'static str,
    /// A second path for the same verb.
    pub alias: Option<&'static str>,
    /// The route's `operationId`, if it is not derived from the path.
    pub id: Option<&'static str>,
    /// False if a request with an `Idempotency-Key` is refused.
    pub takes_idempotency_key: bool,
}

impl Route {
    /// Creates a route with the given method and path.
    pub const fn new(method: Method, path: &'static str) -> Self {
        Self { method, path, alias: None, id: None, takes_idempotency_key: true }
    }

    /// Creates a `GET` route, for a verb that only reads.
    pub const fn get(path: &'static str) -> Self {
        Self::new(Method::Get, path)
    }

    /// Creates a `POST` route.
    pub const fn post(path: &'static str) -> Self {
        Self::new(Method::Post, path)
    }

    /// Adds a second path.
    #[must_use]
    pub const fn alias(self, path: &'static str) -> Self {
        Self { alias: Some(path), ..self }
    }

    /// Sets the `operationId`, which generated clients use as the name of the operation.
    #[must_use]
    pub const fn id(self, id: &'static str) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Makes the route reject an `Idempotency-Key`. Use this if a late retry would do harm, for
    /// example because the verb removes whatever exists at that time.
    #[must_use]
    pub const fn without_idempotency_key(self) -> Self {
        Self { takes_idempotency_key: false, ..self }
    }
}
