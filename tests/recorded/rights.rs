//! Records the right that each request needs, and how clients send it. A change to the snapshot can
//! change who may do what.

use std::time::Duration;

use dsync::api::{LockRequest, QueueRequest, Rules, ServiceRequest};
use dsync_core::compat::format::Format;
use dsync_core::lock::{Request, RequestKey};
use dsync_core::protocol::name::Name;
use dsync_core::queue::Command;

use super::{golden, golden_cache, golden_queue, golden_schedules};

/// Returns the name of an enum variant, taken from its `Debug` output.
fn variant_name(request: &impl std::fmt::Debug) -> String {
    format!("{request:?}").chars().take_while(|c| c.is_alphanumeric()).collect()
}

/// A kind of request.
struct Kind {
    name: String,
    rules: Rules,
    is_audited: bool,
}

/// Returns one entry for each kind of request.
fn all_request_kinds() -> Vec<Kind> {
    fn kind(name: String, request: &impl ServiceRequest) -> Kind {
        Kind { name, rules: request.rules(), is_audited: request.audit().is_some() }
    }
    let locks = golden::all_lock_requests().into_iter();
    let locks = locks.map(|request| kind(format!("lock {}", variant_name(&request)), &request));
    let commands = golden::all_commands().into_iter().map(|command| {
        let name = format!("lock Do {}", variant_name(&command));
        let request = Request { key: RequestKey::Detached(1), first_outstanding: 0, command };
        kind(name, &LockRequest::Do(request))
    });
    // Queue commands are listed only once their format is closed. So a new command needs no line in
    // the snapshot, and appears there only if it claims an earlier format.
    let released = golden_queue::all_commands()
        .into_iter()
        .filter(|command| command.spec().since <= Format(3));
    let leasing = golden_queue::all_commands().into_iter().find_map(|mut command| {
        let Command::Pop { ack, .. } = &mut command else { return None };
        *ack = false;
        Some(command)
    });
    let queues = released.chain(leasing).map(|command| {
        let queue = Name::parse("queue", "q").unwrap_or_else(|e| panic!("{e}"));
        let name = format!("queue Do {}", variant_name(&command));
        kind(name, &QueueRequest::Do { queue, command, wait_ms: 1_000, durability: None })
    });
    let ring = kind("queue Ring".to_owned(), &QueueRequest::Ring { queue: None });
    let schedules = golden_schedules::all_schedule_requests().into_iter().map(|request| {
        let queue = Name::parse("queue", "q").unwrap_or_else(|e| panic!("{e}"));
        kind(request.spec().name.to_owned(), &QueueRequest::Schedule { queue, request })
    });
    let queues = queues.chain([ring]).chain(schedules);
    let caches = golden_cache::all_requests().into_iter();
    let caches = caches.map(|request| kind(format!("cache {}", variant_name(&request)), &request));
    let admin = golden::all_admin_requests().into_iter();
    let admin = admin.map(|request| kind(format!("admin {}", variant_name(&request)), &request));
    locks.chain(commands).chain(queues).chain(caches).chain(admin).collect()
}

/// Records for each request who may send it, whether it is audited, and whether it may be retried.
#[test]
fn the_rules_of_each_request() {
    let lines = all_request_kinds().into_iter().map(|Kind { name, rules, is_audited }| {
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
