//! Records rejected connections for the doctor, each with a suggested fix.

use std::net::SocketAddr;

use dsync::preamble::Refusal;
use dsync::protocol_sniff::Protocol;
use dsync_core::Code;
use dsync_core::access::any_token_hint;
use dsync_core::work::refusals::Refused;

use crate::inbound::Counters;

fn record_refusal(
    counters: &Counters,
    from: SocketAddr,
    code: Code,
    asked: &str,
    why: &str,
    fix: &str,
) {
    counters.refusals.record(
        from,
        None,
        Refused { protocol: "connection", code, asked, name: None, why, fix: Some(fix) },
    );
}

/// Records a connection that was refused during its TLS or protocol handshake.
pub(super) fn record_refused_handshake(counters: &Counters, from: SocketAddr, refusal: &Refusal) {
    let new_token = any_token_hint();
    let (code, asked, fix) = match refusal.code.as_str() {
        "busy" => (
            Code::LimitReached,
            "a connection",
            "raise the connection limit, or make the client reuse its connections",
        ),
        "denied" => (Code::Denied, "a connection", new_token.as_str()),
        "tls" => (
            Code::Denied,
            "a TLS handshake",
            "fix any other finding about secrets or certificates first; otherwise make the client \
             trust the certificates from `dsctl ca`, and add the host name that it uses to TLS_NAMES",
        ),
        "http" => (Code::Denied, "HTTP", "set HTTP=true, or connect the client to another node"),
        "version" => (Code::InvalidArgument, "a greeting", "upgrade the program that connects"),
        "malformed" => (Code::InvalidArgument, "a greeting", "check the client's version"),
        // Cluster mismatches have their own doctor checks, a shutdown is not the client's fault,
        // and `record_wrong_protocol` handles the remaining case.
        _ => return,
    };
    record_refusal(counters, from, code, asked, &refusal.text, fix);
}

/// Records a client that uses a protocol that this node does not accept.
pub(super) fn record_wrong_protocol(
    counters: &Counters,
    from: SocketAddr,
    protocol: Protocol,
    has_secret: bool,
    has_resp: bool,
) {
    const NO_TLS: &str = "this node requires TLS because it has a cluster secret";
    let [asked, why, fix] = match protocol {
        Protocol::Redis if !has_resp => [
            "the Redis protocol",
            "this node has RESP=false",
            "set RESP=true, or connect the client to another node",
        ],
        Protocol::Redis if has_secret => [
            "the Redis protocol",
            NO_TLS,
            "use rediss:// with the certificates from `dsctl ca`, and a token as the password",
        ],
        Protocol::Http if has_secret => {
            ["plain HTTP", NO_TLS, "use https:// with a token and the certificates from `dsctl ca`"]
        }
        Protocol::Tls => [
            "TLS",
            "TLS is disabled because this node has no secret",
            "use http:// or redis:// in the client, or set CLUSTER_SECRET_FILE on all nodes",
        ],
        Protocol::Http | Protocol::Redis | Protocol::Ssh | Protocol::Other => [
            "an unknown protocol",
            "expected dsync, HTTP/1.1 or RESP",
            "check the address and protocol used by the client, or by any proxy in front of this node",
        ],
    };
    record_refusal(counters, from, Code::InvalidArgument, asked, why, fix);
}

/// Records a connection that was closed because a message could not be decoded.
pub(super) fn record_unreadable_message(counters: &Counters, from: SocketAddr, why: &str) {
    record_refusal(
        counters,
        from,
        Code::InvalidArgument,
        "a message",
        why,
        "check the client's version and the size of its messages",
    );
}
