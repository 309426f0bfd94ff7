//! What a caller must be allowed to ask each thing: a change here is a change of who may do what. And how a
//! client sends it.
#![expect(clippy::panic, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync::api::{LockRequest, QueueRequest, Rules, ServiceRequest};
use dsync_core::compat::format::Format;
use dsync_core::lock::{Request, RequestKey};
use dsync_core::protocol::name::Name;
use dsync_core::queue::Command;

use super::{golden, golden_cache, golden_queue, golden_schedules};

/// The name of a variant.
fn variant(request: &impl std::fmt::Debug) -> String {
    format!("{request:?}").chars().take_while(|c| c.is_alphanumeric()).collect()
}

/// A kind of request.
struct Kind {
    name: String,
    rules: Rules,
    is_audited: bool,
}

/// One of each.
fn all() -> Vec<Kind> {
    fn kind(name: String, request: &impl ServiceRequest) -> Kind {
        Kind { name, rules: request.rules(), is_audited: request.audit().is_some() }
    }
    let locks = golden::lock_requests_all().into_iter();
    let locks = locks.map(|request| kind(format!("lock {}", variant(&request)), &request));
    let commands = golden::commands_all().into_iter().map(|command| {
        let name = format!("lock Do {}", variant(&command));
        let request = Request { key: RequestKey::Detached(1), first_outstanding: 0, command };
        kind(name, &LockRequest::Do(request))
    });
    // A queue command is recorded once its format is closed. So a new one needs no line, and shows up here if it
    // claims an earlier format.
    let released = golden_queue::commands_all()
        .into_iter()
        .filter(|command| command.spec().since <= Format(3));
    let leasing = golden_queue::commands_all().into_iter().find_map(|mut command| {
        let Command::Pop { ack, .. } = &mut command else { return None };
        *ack = false;
        Some(command)
    });
    let queues = released.chain(leasing).map(|command| {
        let queue = Name::parse("queue", "q").unwrap_or_else(|e| panic!("{e}"));
        let name = format!("queue Do {}", variant(&command));
        kind(name, &QueueRequest::Do { queue, command, wait_ms: 1_000, durability: None })
    });
    let ring = kind("queue Ring".to_owned(), &QueueRequest::Ring { queue: None });
    let schedules = golden_schedules::requests_all().into_iter().map(|request| {
        let queue = Name::parse("queue", "q").unwrap_or_else(|e| panic!("{e}"));
        kind(request.spec().name.to_owned(), &QueueRequest::Schedule { queue, request })
    });
    let queues = queues.chain([ring]).chain(schedules);
    let caches = golden_cache::requests_all().into_iter();
    let caches = caches.map(|request| kind(format!("cache {}", variant(&request)), &request));
    let admin = golden::admin_requests_all().into_iter();
    let admin = admin.map(|request| kind(format!("admin {}", variant(&request)), &request));
    locks.chain(commands).chain(queues).chain(caches).chain(admin).collect()
}

/// Who may send it, whether it leaves a line in the audit log, and whether it may be repeated.
#[test]
fn the_rules_of_each_request() {
    let lines = all().into_iter().map(|Kind { name, rules, is_audited }| {
        let audited = if is_audited { ", and a line in the log" } else { "" };
        let wait = match rules.wait {
            Duration::ZERO => String::new(),
            wait => format!(", waits {wait:?}"),
        };
        let slow = if rules.is_slow { ", slow" } else { "" };
        format!("{name}: {}{audited}; {:?}{wait}{slow}", rules.needs, rules.idempotency)
    });
    insta::assert_snapshot!(lines.collect::<Vec<_>>().join("\n"));
}
