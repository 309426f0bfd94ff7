//! Tells the doctor of connections that got no further than their greeting, with what would let them in.

use std::net::SocketAddr;

use dsync::preamble::Refusal;
use dsync::protocol_sniff::Protocol;
use dsync_core::Code;
use dsync_core::access::{Right, token_hint};
use dsync_core::work::refusals::Refused;

use crate::inbound::Counters;

fn note(counters: &Counters, from: SocketAddr, code: Code, [asked, why, fix]: [&str; 3]) {
    counters.refusals.note(
        from,
        None,
        Refused { protocol: "connection", code, asked, name: None, why, fix: Some(fix) },
    );
}

/// A greeting was refused.
pub(super) fn greeting(counters: &Counters, from: SocketAddr, refusal: &Refusal) {
    let new_token = token_hint(Right::Writer, &[]);
    let (code, asked, fix) = match refusal.code.as_str() {
        "busy" => (
            Code::LimitReached,
            "a connection",
            "raise that limit, or let that client reuse its connections",
        ),
        "denied" => (Code::Denied, "a connection", new_token.as_str()),
        "tls" => (
            Code::Denied,
            "a TLS handshake",
            "fix any other finding on secrets or certificates first; else let that client trust what `dsctl ca` \
             prints, and add the name that it uses to TLS_NAMES",
        ),
        "http" => (Code::Denied, "HTTP", "set HTTP=true, or send that client to another node"),
        "version" | "malformed" => {
            (Code::InvalidArgument, "a greeting", "check the version of that client")
        }
        // Another cluster has checks of its own, a stop is no fault of the client, and `protocol` has the rest.
        _ => return,
    };
    note(counters, from, code, [asked, &refusal.text, fix]);
}

/// A client speaks a protocol that this node does not answer.
pub(super) fn protocol(
    counters: &Counters,
    from: SocketAddr,
    protocol: Protocol,
    has_secret: bool,
    has_resp: bool,
) {
    const NO_TLS: &str = "this node has a secret, and answers only with TLS";
    let texts = match protocol {
        Protocol::Redis if !has_resp => [
            "the Redis protocol",
            "this node has RESP=false",
            "set RESP=true, or send that client to another node",
        ],
        Protocol::Redis if has_secret => [
            "the Redis protocol",
            NO_TLS,
            "let that client use rediss://, `dsctl ca`, and a token as its password",
        ],
        Protocol::Http if has_secret => {
            ["plain HTTP", NO_TLS, "let that client use https://, `dsctl ca` and a token"]
        }
        Protocol::Tls => [
            "TLS",
            "this node has no secret, and so no TLS",
            "let that client use http:// or redis://, or set CLUSTER_SECRET_FILE on all nodes",
        ],
        Protocol::Http | Protocol::Redis | Protocol::Ssh | Protocol::Other => [
            "an unknown protocol",
            "it is neither that of dsync, nor HTTP/1.1, nor that of Redis",
            "check the address and the protocol of that client, or of the proxy before this node",
        ],
    };
    note(counters, from, Code::InvalidArgument, texts);
}

/// A message was thrown away unread, with its connection.
pub(super) fn unreadable(counters: &Counters, from: SocketAddr, why: &str) {
    note(
        counters,
        from,
        Code::InvalidArgument,
        ["a message", why, "check the version of that client, and the size of what it sends"],
    );
}
