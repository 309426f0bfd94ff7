//! A verb, and its route.

use crate::{Answer, Backend, Parameters, Result};

/// A verb. The type that implements it holds its parameters.
pub trait Operation: Parameters + Send + 'static {
    /// Where HTTP serves it.
    const ROUTE: Route;

    /// What it returns.
    type Answer: Answer;

    /// Executes it.
    fn run(self, backend: &dyn Backend) -> impl Future<Output = Result<Self::Answer>> + Send;
}

/// A method of HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Only reads.
    Get,
    /// Any other verb.
    Post,
    /// Sets what the path names.
    Put,
    /// Removes what the path names.
    Delete,
}

impl Method {
    /// As it is written in a request.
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
    /// `{name}` at its end stands for the rest of the path, slashes included.
    pub path: &'static str,
    /// A second path for the same verb.
    pub alias: Option<&'static str>,
    /// Its `operationId`, if that does not follow from the path.
    pub id: Option<&'static str>,
    /// False if a request with an `Idempotency-Key` is refused.
    pub takes_idempotency_key: bool,
}

impl Route {
    /// A route with any method.
    pub const fn new(method: Method, path: &'static str) -> Self {
        Self { method, path, alias: None, id: None, takes_idempotency_key: true }
    }

    /// For a verb that only reads.
    pub const fn get(path: &'static str) -> Self {
        Self::new(Method::Get, path)
    }

    /// For all other verbs.
    pub const fn post(path: &'static str) -> Self {
        Self::new(Method::Post, path)
    }

    /// Adds a second path.
    #[must_use]
    pub const fn alias(self, path: &'static str) -> Self {
        Self { alias: Some(path), ..self }
    }

    /// Sets the name that generated clients give it.
    #[must_use]
    pub const fn id(self, id: &'static str) -> Self {
        Self { id: Some(id), ..self }
    }

    /// For a verb whose late retry would do harm, such as one that removes whatever is there.
    #[must_use]
    pub const fn without_idempotency_key(self) -> Self {
        Self { takes_idempotency_key: false, ..self }
    }
}
