//! Results about one node.

use dsync::api::NodeInfo;
use dsync_ops::documents::node as document;

use crate::output::{Cell, Table, View, human};

/// The result of `node info`.
pub(crate) fn info(info: &NodeInfo) -> View {
    let document = document::info(info);
    let columns = "node:node,role:role,state:state,address:address,listens on:listen,version:version,\
                   cluster:cluster,incarnation:incarnation,uptime:uptime_ms,connections:connections,pid:pid";
    let peers = "PEER:node,ADDRESS:address,LAST HELLO:last_hello_age_ms,LAST ERROR:last_error";
    let peers = Table::of(document.each("peers"), peers);
    let fields = Table::of(document.records(), columns);
    let mut view = View::from(document).upright(fields).named("node");
    if !info.peers.is_empty() {
        view = view.note("").table(peers);
    }
    view = info.problems.iter().fold(view, |view, one| view.note(format!("problem: {one}")));
    info.warnings.iter().fold(view, |view, one| view.note(format!("warning: {one}")))
}

/// The result of `node config`.
pub(crate) fn config(info: &NodeInfo) -> View {
    View::from(document::config(info)).columns("KEY:key,VALUE:value,SOURCE:source").named("key")
}

/// The result of `node version`.
pub(crate) fn version(info: &NodeInfo) -> View {
    View::from(document::version(info)).columns("NODE:node,VERSION:version").named("version")
}

/// The result of `node ping`: which node answered, and after how many microseconds.
pub(crate) fn pings(addr: &str, pings: &[(String, u64)]) -> View {
    View::from(document::pings(addr, pings))
        .columns("NODE:node,ASKED AT:address,ROUND TRIP:rtt_us")
        .named("node")
}

/// One more result, below the table of the first one.
pub(crate) fn next_ping(addr: &str, ping: (String, u64)) -> View {
    let view = View::from(document::pings(addr, std::slice::from_ref(&ping))).named("node");
    let (node, us) = ping;
    let [first, second, last] = ["NODE", "ASKED AT", "ROUND TRIP"].map(str::len);
    // The time is aligned to the right.
    let gap = last.saturating_sub(human::us(us).len());
    let (first, second) = (first.max(node.len()), second.max(addr.len()) + gap);
    let addr = addr.to_owned();
    view.line(vec![Cell::Padded(node, first), Cell::Padded(addr, second), Cell::Us(us)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::style::Format;
    use crate::output::text_for_test;

    /// Whatever is printed one by one looks as if it had been printed together.
    #[test]
    fn pings_are_below_each_other() {
        let all = [("node-lock-1".to_owned(), 850), ("node-lock-1".to_owned(), 12_345)];
        let (first, [_, second]) = (all.get(..1).unwrap(), all.clone());
        let each = [pings("h:1", first), next_ping("h:1", second)];
        for format in [Format::Table, Format::Plain, Format::Jsonl, Format::Name] {
            let text = |view: &View| text_for_test(view, format);
            let one_by_one: String = each.iter().map(text).collect();
            assert_eq!(one_by_one, text(&pings("h:1", &all)), "{format:?}");
        }
    }
}
