//! Authentication and authorisation of callers.

use std::borrow::Cow;
use std::sync::Arc;

use dsync::preamble::{Plane, Refusal};
use dsync_core::access::{Member, Right};
use dsync_core::resp::keys::with_binary_prefixes;

use super::tokens::ValidToken;

/// An accepted caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// The caller's access level.
    pub right: Right,
    /// The calling node, if the caller presented a node certificate.
    pub member: Option<Member>,
    /// The caller's name in log messages, taken from its token or certificate.
    pub who: Cow<'static, str>,
    /// The name prefixes that the caller is limited to, or `None` if it may use any name.
    pub prefixes: Option<Arc<[String]>>,
    /// Like `prefixes`, for the keys of the cache, some of which are stored in hexadecimal.
    pub key_prefixes: Option<Arc<[String]>>,
    /// The token that the caller presented.
    pub(super) token: Option<ValidToken>,
}

impl Admission {
    /// The admission given to every caller on a node that has no cluster secret.
    pub const OPEN: Self = Self {
        right: Right::Admin,
        member: None,
        who: Cow::Borrowed("anybody"),
        prefixes: None,
        key_prefixes: None,
        token: None,
    };

    /// Returns the name of the caller's token, if it is a named token.
    pub fn token_name(&self) -> Option<&str> {
        self.token.as_ref()?.name.as_deref()
    }

    /// Returns whether the caller is not limited to name prefixes. Such a caller may also see
    /// details of the cluster's machines.
    pub const fn has_no_prefix_limit(&self) -> bool {
        self.prefixes.is_none()
    }

    fn for_node(right: Right, member: Member) -> Self {
        let who = member.to_string().into();
        Self { right, who, member: Some(member), prefixes: None, key_prefixes: None, token: None }
    }
}

/// The token of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PresentedToken {
    /// The caller presented no token.
    Nothing,
    /// An invalid token.
    Unknown,
    /// A valid token.
    ValidToken(ValidToken),
}

/// Accepts or rejects a client by its token.
pub(super) fn admit_client(token: PresentedToken) -> Result<Admission, Refusal> {
    let denied = |why: &str| Err(Refusal::new("denied", why));
    match token {
        PresentedToken::ValidToken(known) => Ok(Admission {
            right: known.right,
            member: None,
            who: known
                .name
                .as_ref()
                .map_or_else(|| derived_token_identity(known.right), named_token_identity)
                .into(),
            prefixes: known.prefixes.clone(),
            key_prefixes: known.prefixes.as_deref().map(|own| with_binary_prefixes(own).into()),
            token: Some(known),
        }),
        PresentedToken::Unknown => denied("this token is unknown or has expired"),
        PresentedToken::Nothing => {
            denied("a token is required: set DSCTL_TOKEN, or use `dsctl context import`")
        }
    }
}

/// Accepts or rejects a caller.
pub(super) fn admit(
    plane: Plane,
    id: &str,
    member: Option<Member>,
    token: PresentedToken,
) -> Result<Admission, Refusal> {
    let denied = |why: String| Err(Refusal::new("denied", why));
    match (plane, member) {
        // Nodes also connect as clients, to check whether another node is up. They only get read
        // access.
        (Plane::Client, Some(member)) => Ok(Admission::for_node(Right::Reader, member)),
        // A session can hold locks of many names, and only the gateways check them all.
        (Plane::Client, None) => match admit_client(token) {
            Ok(client) if client.prefixes.is_some() => denied(
                "this token is limited to name prefixes: use it with HTTP, or with a Redis client"
                    .to_owned(),
            ),
            admitted => admitted,
        },
        (Plane::Peer | Plane::Bulk | Plane::Forward, Some(member)) if member.node == id => {
            Ok(Admission::for_node(Right::Admin, member))
        }
        (Plane::Peer | Plane::Bulk | Plane::Forward, Some(member)) => {
            denied(format!("the certificate belongs to {}, not to {id}", member.node))
        }
        (Plane::Peer | Plane::Bulk | Plane::Forward, None) => {
            denied(format!("plane={plane} is only for nodes with a certificate"))
        }
    }
}

/// Returns the caller identity for the token called `name`. Stored request ids and session owners
/// are derived from this text, so it must not change.
fn named_token_identity(name: impl std::fmt::Display) -> String {
    format!("token {name}")
}

/// Returns the caller identity for a token that is derived from the cluster's secret. Like
/// [`named_token_identity`], it must not change.
fn derived_token_identity(right: Right) -> String {
    format!("the cluster's {right} token")
}
