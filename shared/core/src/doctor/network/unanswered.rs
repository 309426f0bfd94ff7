//! Nodes that greet, but answer no request: a process that hangs, or a connection that is too slow.

use super::super::Check;
use super::super::observations::{Dial, DialClass, NodeSeen, Observations, Reach};
use super::label;

/// True if `dsctl` was greeted there, but got no answer.
pub(super) fn is_greeted(one: &Reach) -> bool {
    let direct = one.silence.as_ref().is_some_and(|silence| silence.through.is_none());
    direct && one.dial.class == DialClass::Ok
}

pub(super) fn checks(seen: &Observations) -> Vec<Check> {
    seen.reach.iter().filter_map(|one| silent(seen, one)).collect()
}

fn silent(seen: &Observations, one: &Reach) -> Option<Check> {
    let (address, silence) = (&one.address, one.silence.as_ref()?);
    // Without a greeting on the same way, another check reports why there is none.
    let dial: &Dial = match &silence.through {
        None => &one.dial,
        Some(by) => seen.nodes.iter().find(|node| node.node == *by)?.dials.get(address)?,
    };
    if dial.class != DialClass::Ok {
        return None;
    }
    let name = dial.node.clone().unwrap_or_else(|| label(seen, address));
    let answers = |node: &NodeSeen| node.address == *address || node.node == name;
    if seen.nodes.iter().any(answers) {
        return None;
    }
    let text = format!("{name} ({address}) accepts connections, but answers no requests");
    let fix = format!(
        "check the process of {name}: it is suspended (kill -CONT), has no CPU time, or its disk \
         hangs; if it works, the network to it is too slow"
    );
    let by = silence.through.as_deref().unwrap_or("dsctl");
    let check = Check::fail("DS-NET-012", text).at(&name);
    Some(
        check
            .because(format!("{by} connected to {address}: {}", dial.detail))
            .because(format!("{by} asked for its state: {}", silence.why))
            .fix(fix),
    )
}
