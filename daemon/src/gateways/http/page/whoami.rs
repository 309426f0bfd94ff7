//! Reports the caller's rights, so that the web page offers no action that would be refused.

use dsync_ops::view::View;
use dsync_ops::{Answer, Parameters, Route};
use schemars::JsonSchema;
use serde::Serialize;

use crate::gateways::http::context::Context;
use crate::gateways::http::route::Endpoint;

/// Show what the token of this request may do
#[derive(Parameters)]
struct WhoAmI;

/// The caller, as the node sees it.
#[derive(Serialize, JsonSchema)]
struct Caller {
    /// The name of the caller's token; `null` if the cluster has no secret and is open to anyone.
    token: Option<String>,
    /// `reader`, `writer` or `admin`.
    role: &'static str,
    /// The name prefixes that the caller is limited to; `null` if it may use all names.
    prefixes: Option<Vec<String>>,
}

impl Answer for Caller {
    const KIND: &'static str = "Caller";

    fn view(&self) -> View {
        self.document().into()
    }
}

pub(super) fn endpoint() -> Endpoint {
    Endpoint::new::<WhoAmI>(
        Route::get("/v1/whoami"),
        |to| to.add_document::<Caller>(200),
        |context| Box::pin(std::future::ready(Ok(context.reply(&describe_caller(&context))))),
    )
}

fn describe_caller(context: &Context) -> Caller {
    let node = &context.backend.node;
    let admission = &node.access.caller().admission;
    let name = admission.token_name().unwrap_or(&admission.who);
    Caller {
        token: (!node.authenticator.is_open()).then(|| name.to_owned()),
        role: admission.right.as_str(),
        prefixes: node.prefixes().map(<[String]>::to_vec),
    }
}
