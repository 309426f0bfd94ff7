//! `raft probe`.

use clap::Args;
use dsync::api::{self, AdminReply, AdminRequest};
use dsync_core::node::Role;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::{OfRole, group_route};
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, Served, human};

/// Maximum number of writes per HTTP request, because the response must be sent within a fixed
/// time.
const COUNT_MAX: u32 = 100;

/// Measure the stages of a write: flushed, acknowledged, committed, applied, replied
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft probe --count 10")]
pub struct Probe {
    /// Number of writes, from 1 to 100
    #[arg(skip)]
    #[param(default = "1")]
    count: u32,
    #[command(flatten)]
    of: OfRole,
}

impl Probe {
    /// Measures `count` no-op writes, and calls `progress` after each one.
    pub async fn measure(
        &self,
        backend: &dyn Backend,
        count: u32,
        progress: &(dyn Fn() + Sync),
    ) -> Result<RaftProbes> {
        let group = group_route::route_for_role(self.of.role(), backend).await?;
        let mut items = Vec::new();
        for _ in 0..count {
            // Each write gets the full time limit, so that a hundred of them do not exceed it.
            backend.renew_time();
            let sent = Instant::now();
            let Served { reply, by } =
                backend.admin_at(&group.route, AdminRequest::RaftProbe).await?;
            let AdminReply::Probe(probe) = reply else { return Err(Error::unexpected_reply(&by)) };
            items.push(RaftProbe::from_reply(group.role, probe, by, human::micros(sent.elapsed())));
            progress();
        }
        Ok(RaftProbes { items })
    }
}

impl Operation for Probe {
    const ROUTE: Route = Route::post("/v1/raft/probe").without_idempotency_key();
    type Answer = RaftProbes;

    async fn run(self, backend: &dyn Backend) -> Result<RaftProbes> {
        let count = self.count;
        if !(1..=COUNT_MAX).contains(&count) {
            return Err(Error::usage(format!(
                "count: {count} is not in the range 1 to {COUNT_MAX}"
            )));
        }
        self.measure(backend, count, &|| ()).await
    }
}

/// The timings of no-op writes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftProbes {
    /// One entry for each write.
    pub items: Vec<RaftProbe>,
}

/// The stages of one write. Times count from its arrival at the leader.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftProbe {
    /// The log index of the write.
    index: Long,
    /// The term of the leader.
    term: Long,
    /// NODE_ID of the leader.
    leader: String,
    /// Time until the write was on the leader's disk.
    flushed_us: u64,
    /// Time until each follower was known to have the write.
    acked: Vec<RaftAcknowledgement>,
    /// Time until the write was committed.
    committed_us: u64,
    /// Time until the write was applied.
    applied_us: u64,
    /// The whole round trip, as the sender measured it.
    replied_us: u64,
    /// The role of the group's nodes.
    role: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftAcknowledgement {
    /// NODE_ID of the follower.
    node: String,
    /// Microseconds until it was known to have the entry.
    us: u64,
}

impl RaftProbe {
    /// Builds the timings of one write from the leader's reply, which arrived after `replied_us`.
    pub fn from_reply(role: Role, probe: api::Probe, leader: String, replied_us: u64) -> Self {
        let acked = probe.acked_us.into_iter().map(|(node, us)| RaftAcknowledgement { node, us });
        Self {
            index: Long(probe.index),
            term: Long(probe.term),
            leader,
            flushed_us: probe.flushed_us,
            acked: acked.collect(),
            committed_us: probe.committed_us,
            applied_us: probe.applied_us,
            replied_us,
            role: role.as_str(),
        }
    }

    fn acked_cell(&self) -> Cell {
        let text =
            |one: &RaftAcknowledgement| format!("{} {}", one.node, human::format_micros(one.us));
        let all: Vec<_> = self.acked.iter().map(text).collect();
        if all.is_empty() { Cell::None } else { Cell::text(all.join(", ")) }
    }
}

impl Answer for RaftProbes {
    const KIND: &'static str = "RaftProbes";
    const ITEM_KIND: Option<&'static str> = Some("RaftProbe");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "INDEX:index,TERM:term,LEADER:leader,FLUSHED:flushed_us,ACKNOWLEDGED,\
                       COMMITTED:committed_us,APPLIED:applied_us,REPLIED:replied_us,ROLE:role";
        let table = Table::from_documents(document.records(), columns)
            .fill("ACKNOWLEDGED", self.items.iter().map(RaftProbe::acked_cell));
        let view = View::from(document).table(table).with_name_field("index");
        let mut replied: Vec<_> = self.items.iter().map(|one| one.replied_us).collect();
        replied.sort_unstable();
        match (replied.get(replied.len() / 2), replied.as_slice()) {
            (Some(median), [_, .., slowest]) => {
                let median = human::format_micros(*median);
                let slowest = human::format_micros(*slowest);
                view.note(format!("replied: median {median}, slowest {slowest}"))
            }
            _ => view,
        }
    }
}
