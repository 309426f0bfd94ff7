//! `dsctl node ping`.

use std::time::Duration;

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use dsync_ops::{Backend as _, Served};
use serde_json::json;
use tokio::time::Instant;

use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::Result;
use crate::exit::Exit;
use crate::output::style::Format;
use crate::output::{Cell, View, human};
use crate::verbs::Execute;

/// Time between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(200);

/// Measure how fast a node answers
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl node ping 127.0.0.1:8001 --count 5")]
pub(crate) struct Ping {
    /// NODE_ID, or HOST:PORT to connect to directly
    addr: String,
    /// Number of pings
    #[arg(long, short = 'n', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000), allow_negative_numbers = true)]
    count: u32,
}

impl Execute for Ping {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(&self.addr, self.count, ctx).await
    }
}

/// Measures some round trips, and prints each as it ends. The first one includes the connection.
async fn run(addr: &str, count: u32, ctx: &Ctx) -> Result<Exit> {
    let route = ctx.route_to_named(addr)?;
    // JSON and YAML print all results in one document at the end.
    let is_whole = matches!(ctx.out.format(), Format::Json | Format::Yaml);
    let mut all = Vec::new();
    for at in 0..count {
        if at > 0 {
            tokio::time::sleep(PING_INTERVAL).await;
        }
        ctx.renew_time();
        let sent = Instant::now();
        let Served { reply, by } = ctx.admin_at(&route, AdminRequest::Ping).await?;
        if reply != AdminReply::Pong {
            return Err(unexpected_reply_failure(&by));
        }
        let ping = (by, human::micros(sent.elapsed()));
        if is_whole {
            all.push(ping);
        } else if at == 0 {
            ctx.out.show(&pings_view(addr, &[ping]))?;
        } else {
            ctx.out.show(&next_ping_row_view(addr, ping))?;
        }
        if ctx.out.check_reader_gone() {
            return Ok(Exit::Done);
        }
    }
    if is_whole {
        ctx.out.show(&pings_view(addr, &all))?;
    }
    Ok(Exit::Done)
}

/// Builds the output of `node ping` from each responding node's name and round-trip time in
/// microseconds.
pub(crate) fn pings_view(addr: &str, pings: &[(String, u64)]) -> View {
    pings_document_view(addr, pings)
        .with_column_table("NODE:node,ASKED AT:address,ROUND TRIP:rtt_us")
        .with_name_field("node")
}

fn pings_document_view(address: &str, pings: &[(String, u64)]) -> View {
    let ping = |(node, us): &(String, u64)| json!({"node": node, "address": address, "rtt_us": us});
    View::list("NodePings", "NodePing", pings.iter().map(ping))
}

/// Builds the row for a later ping, aligned with the table that was printed for the first one.
fn next_ping_row_view(addr: &str, ping: (String, u64)) -> View {
    let view = pings_document_view(addr, std::slice::from_ref(&ping)).with_name_field("node");
    let (node, us) = ping;
    let [first, second, last] = ["NODE", "ASKED AT", "ROUND TRIP"].map(str::len);
    // The time is aligned to the right.
    let gap = last.saturating_sub(human::format_micros(us).len());
    let first = first.max(node.len());
    let second = second.max(addr.len()) + gap;
    let addr = addr.to_owned();
    view.line(vec![Cell::Padded(node, first), Cell::Padded(addr, second), Cell::Us(us)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::style::Format;
    use crate::output::text_for_test;

    /// Rows that are printed one by one must look the same as a table that is printed at once.
    #[test]
    fn streamed_ping_rows_align_with_the_first_table() {
        let all = [("node-lock-1".to_owned(), 850), ("node-lock-1".to_owned(), 12_345)];
        let first = all.get(..1).unwrap();
        let [_, second] = all.clone();
        let each = [pings_view("h:1", first), next_ping_row_view("h:1", second)];
        for format in [Format::Table, Format::Plain, Format::Jsonl, Format::Name] {
            let text = |view: &View| text_for_test(view, format);
            let one_by_one: String = each.iter().map(text).collect();
            assert_eq!(one_by_one, text(&pings_view("h:1", &all)), "{format:?}");
        }
    }
}
