//! Schedules of faults, generated from a seed.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The time within which a node must finish a graceful shutdown. A service manager would kill it
/// later.
const STOPS_WITHIN_MS: u64 = 8_000;

/// A simulated failure of the name servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    /// Lookups take this many milliseconds.
    Slow(u64),
    /// Lookups fail with SERVFAIL.
    Failing,
}

/// A fault, or the end of one. Nodes are identified by their index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process ends; its files stay as they are.
    Kill(usize),
    /// The machine loses power: what was not synced is gone, or some of it.
    PowerCut(usize, u64),
    /// The node shuts down gracefully.
    Stop(usize),
    /// The node shuts down gracefully and restarts at once, so the others may not notice that it
    /// left.
    Restart(usize),
    /// The node's disk becomes full after this many more bytes.
    Full(usize, u64),
    /// The node's files are truncated, removed or corrupted while it is down. If it detects that,
    /// it gets a new disk.
    Damage(usize, u64),
    /// Bits flip in the node's log while it runs.
    Rot(usize, u64),
    /// The process ends, and its disk is empty.
    Wipe(usize),
    /// The node has another address from its next start on.
    Move(usize),
    /// Each write to the node's disk takes this many milliseconds longer.
    Hang(usize, u64),
    /// The node starts again, with free space on its disk.
    Start(usize),
    /// Two nodes are partitioned from each other in both directions.
    Cut(usize, usize),
    /// Messages from the first node to the second are dropped.
    CutOneWay(usize, usize),
    /// A node is cut off from all others, clients included.
    Isolate(usize),
    /// A node is cut off from the other nodes; clients reach it.
    CutOff(usize),
    /// Two nodes are cut off from the other nodes together; clients reach them.
    CutOffTwo(usize, usize),
    /// Messages between this node and the other nodes are held back until the network heals.
    /// Clients still reach it.
    Hold(usize),
    /// Messages between two nodes are held back.
    HoldBetween(usize, usize),
    /// The held messages between two nodes are delivered.
    ReleaseBetween(usize, usize),
    /// Each message between this node and the other nodes takes up to this many milliseconds.
    Slow(usize, u64),
    /// Messages between this node and all other nodes and clients are held back.
    Pause(usize),
    /// Packets to the node's port are dropped until the network heals. Its outgoing connections
    /// still work.
    Deaf(usize),
    /// New connections to the node are refused (true) or never answered (false). Existing ones
    /// still work.
    Closed(usize, bool),
    /// DNS lookups of the nodes are slow or fail.
    Names(Names),
    /// The leader of the backing store is killed.
    KillLeader,
    /// The last follower, counting from the leader, is killed.
    KillFollower,
    /// The first follower, counting from the leader, is cut off from the other nodes. Clients still
    /// reach it.
    CutOffFollower,
    /// Messages between the first follower and the other nodes are held back.
    HoldFollower,
    /// Messages between the first follower and the leader are held back.
    HoldFromLeader,
    /// The held messages between the first follower and the leader are delivered.
    ReleaseFromLeader,
    /// Nothing passes between the first and the last follower. The leader reaches both.
    CutFollowers,
    /// All nodes that are down start again.
    StartAll,
    /// All network faults end, and held messages are delivered.
    Heal,
}

impl Fault {
    /// Returns the fault's name for reports, or `None` if it ends a fault or is relative to the
    /// leader.
    pub fn name(self) -> Option<&'static str> {
        Some(match self {
            Self::Kill(_) => "kill",
            Self::PowerCut(..) => "power cut",
            Self::Stop(_) => "stop",
            Self::Restart(_) => "restart",
            Self::Full(..) => "full disk",
            Self::Damage(..) => "damaged disk",
            Self::Rot(..) => "rotting log",
            Self::Wipe(_) => "lost disk",
            Self::Move(_) => "new address",
            Self::Hang(_, 1..) => "hanging disk",
            Self::Cut(..) => "cut",
            Self::CutOneWay(..) => "one-way cut",
            Self::Isolate(_) => "isolate",
            Self::CutOff(_) => "cut off",
            Self::CutOffTwo(..) => "two cut off",
            Self::Hold(_) => "hold",
            Self::HoldBetween(..) => "hold between",
            Self::Slow(..) => "slow links",
            Self::Pause(_) => "pause",
            Self::Deaf(_) => "dropped packets",
            Self::Closed(..) => "no new connections",
            Self::Names(_) => "bad names",
            Self::Start(_)
            | Self::Hang(_, 0)
            | Self::Heal
            | Self::KillLeader
            | Self::KillFollower
            | Self::CutOffFollower
            | Self::HoldFollower
            | Self::HoldFromLeader
            | Self::ReleaseFromLeader
            | Self::ReleaseBetween(..)
            | Self::CutFollowers
            | Self::StartAll => return None,
        })
    }

    /// Resolves a fault that is relative to the leader into faults on specific nodes. Returns
    /// nothing if it needs a leader and there is none.
    pub fn resolve_with_leader(self, leader: Option<usize>, nodes: usize) -> Vec<Self> {
        let first = leader.map(|leader| (leader + 1) % nodes);
        let last = leader.map(|leader| (leader + nodes - 1) % nodes);
        let named = match self {
            Self::KillLeader => leader.map(Self::Kill),
            Self::KillFollower => last.map(Self::Kill),
            Self::CutOffFollower => first.map(Self::CutOff),
            Self::HoldFollower => first.map(Self::Hold),
            Self::HoldFromLeader => first.zip(leader).map(|(a, b)| Self::HoldBetween(a, b)),
            Self::ReleaseFromLeader => first.zip(leader).map(|(a, b)| Self::ReleaseBetween(a, b)),
            Self::CutFollowers => first.zip(last).map(|(first, last)| Self::Cut(first, last)),
            Self::StartAll => return (0..nodes).map(Self::Start).collect(),
            other => Some(other),
        };
        named.into_iter().collect()
    }
}

/// Returns faults and their repairs as (milliseconds, fault), in order. All faults have ended by
/// `until_ms`.
pub fn schedule(seed: u64, nodes: usize, until_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xfa17);
    let mut plan = disk_faults(seed, nodes);
    // Leave time after a disk fault for the intact majority to bring the affected node back.
    let mut at = plan.last().map_or(3_000, |(last, _)| last + 4_000);
    loop {
        at += random.random_range(500..3_000);
        let lasts = random.random_range(100..4_000);
        if at + lasts >= until_ms {
            return plan;
        }
        let node = random.random_range(0..nodes);
        let other = (node + random.random_range(1..nodes)) % nodes;
        let heal = (at + lasts, Fault::Heal);
        match random.random_range(0..13) {
            10 => plan.extend([(at, Fault::Deaf(node)), heal]),
            11 => plan.extend([(at, Fault::Closed(node, random.random())), heal]),
            // Lookups affect only new connections, so a node is restarted too.
            12 => {
                let slow = Names::Slow(random.random_range(100..5_000));
                let names = Fault::Names(if random.random() { slow } else { Names::Failing });
                let start = (at + lasts, Fault::Start(node));
                plan.extend([(at, names), (at, Fault::Kill(node)), heal, start]);
            }
            7 | 8 => plan.extend([(at, Fault::Stop(node)), (at + lasts, Fault::Start(node))]),
            9 => {
                let full = Fault::Full(node, random.random_range(0..20_000));
                plan.extend([(at, full), (at + lasts, Fault::Start(node))]);
            }
            0 => plan.extend([(at, Fault::Kill(node)), (at + lasts, Fault::Start(node))]),
            1 | 2 => {
                let cut = Fault::PowerCut(node, random.random());
                plan.extend([(at, cut), (at + lasts, Fault::Start(node))]);
            }
            3 => plan.extend([(at, Fault::Cut(node, other)), heal]),
            4 => plan.extend([(at, Fault::CutOneWay(node, other)), heal]),
            5 => plan.extend([(at, Fault::Isolate(node)), heal]),
            // Cut the power of all nodes at once. Acknowledged writes must survive on a quorum of
            // disks.
            _ => {
                let seed = random.random();
                plan.extend((0..nodes).map(|n| (at, Fault::PowerCut(n, seed))));
                plan.extend((0..nodes).map(|n| (at + lasts, Fault::Start(n))));
            }
        }
        at += lasts;
    }
}

/// Returns the disk faults with which five of six runs begin.
fn disk_faults(seed: u64, nodes: usize) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xd15c);
    let node = random.random_range(0..nodes);
    let at = random.random_range(3_000..5_000);
    match seed % 3 {
        0 => {
            let ends = if random.random_bool(0.5) { Fault::Kill(node) } else { Fault::Stop(node) };
            let back = at + if ends == Fault::Kill(node) { 200 } else { STOPS_WITHIN_MS / 2 };
            vec![
                (at, ends),
                (back, Fault::Damage(node, random.random())),
                (back + 100, Fault::Start(node)),
            ]
        }
        1 => {
            let hang = Fault::Hang(node, random.random_range(50..2_000));
            vec![(at, hang), (at + random.random_range(500..3_000), Fault::Hang(node, 0))]
        }
        // If the corrupted node leads, it has to read the entries that the killed node missed from
        // its disk.
        _ if seed.is_multiple_of(2) => {
            let back = at + random.random_range(200..1_500);
            let other = (node + 1) % nodes;
            let rot = Fault::Rot(other, seed);
            vec![(at, Fault::Kill(node)), (back, rot), (back + 1, Fault::Start(node))]
        }
        _ => Vec::new(),
    }
}

/// Returns a fault schedule for cache nodes with the given lease. Some faults end before a lease
/// does, some outlast the leases, and some overlap.
///
/// The most important case is a write while a node that cannot learn of it still has a lease. So
/// one node restarts just as another is cut off, or the nodes restart one after the other, too
/// quickly to be missed.
pub fn cache_schedule(seed: u64, nodes: usize, until_ms: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xcac4e);
    let mut plan = disk_faults(seed, nodes);
    let mut at = plan.last().map_or(3_000, |(last, _)| last + 4_000);
    loop {
        at += random.random_range(200..1_500);
        let kind = random.random_range(0..25);
        let two = kind == 10 && nodes > 3;
        let short = random.random_range(20..lease_ms);
        let long = random.random_range(lease_ms..3 * lease_ms);
        let lasts = if random.random_bool(0.5) { short } else { long };
        let lasts = match kind {
            10 if two => 4 * lease_ms,
            12 | 13 => 3 * lease_ms,
            20 | 21 => 4 * lease_ms,
            14 | 15 => random.random_range(2 * lease_ms..4 * lease_ms),
            16 => random.random_range(lease_ms..2 * lease_ms),
            _ => lasts,
        };
        if at + lasts >= until_ms {
            plan.sort_by_key(|(at, _)| *at);
            return plan;
        }
        let node = random.random_range(0..nodes);
        let other = (node + random.random_range(1..nodes)) % nodes;
        let heal = |fault| vec![(at, fault), (at + lasts, Fault::Heal)];
        let down = |fault| vec![(at, fault), (at + lasts, Fault::Start(node))];
        plan.extend(match kind {
            0 | 1 => down(Fault::Kill(node)),
            2 => down(Fault::PowerCut(node, random.random())),
            3 => heal(Fault::Cut(node, other)),
            4 => heal(Fault::CutOneWay(node, other)),
            5 => heal(Fault::Isolate(node)),
            6 => heal(Fault::CutOff(node)),
            7 | 8 => heal(Fault::Hold(node)),
            9 => heal(Fault::HoldBetween(node, other)),
            10 if two => {
                // A third node returns just then, and completes a majority while the two
                // partitioned nodes still have leases.
                let third = (0..nodes).find(|n| *n != node && *n != other).unwrap_or(0);
                let cut = at + 2 * lease_ms;
                vec![
                    (at, Fault::Kill(third)),
                    (cut, Fault::CutOffTwo(node, other)),
                    (cut + 20, Fault::Start(third)),
                    (at + lasts, Fault::Heal),
                ]
            }
            // The restarted follower completes a majority, while the partitioned one still has a
            // lease.
            12 | 13 => vec![
                (at, Fault::CutOffFollower),
                (at + 10, Fault::KillFollower),
                (at + 30, Fault::StartAll),
                (at + lasts, Fault::Heal),
            ],
            14 | 15 => heal(Fault::CutFollowers),
            16 => heal(Fault::HoldFollower),
            17 => vec![(at, Fault::KillLeader), (at + 20, Fault::StartAll)],
            18 => rolling_restart(&mut random, at, nodes, lasts),
            19 => heal(Fault::Pause(node)),
            20 | 21 => rejoin_during_partition(at, at + lasts, lease_ms),
            22 => down(Fault::Stop(node)),
            23 | 24 => down(Fault::Full(node, random.random_range(0..20_000))),
            // Cut the power of all nodes, so that the backing store restarts.
            _ => {
                let seed = random.random();
                let cuts = (0..nodes).map(|n| (at, Fault::PowerCut(n, seed)));
                cuts.chain((0..nodes).map(|n| (at + lasts, Fault::Start(n)))).collect()
            }
        });
        at += if random.random_bool(0.3) { lasts / 2 } else { lasts };
    }
}

/// Returns faults in which a dead node returns, and completes a majority without a node that has
/// just been cut off.
fn rejoin_during_partition(at: u64, repaired: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let cut = at + lease_ms * 8 / 5;
    vec![
        (at, Fault::KillFollower),
        (cut, Fault::CutOffFollower),
        (cut + 10, Fault::StartAll),
        (repaired, Fault::Heal),
    ]
}

/// Returns a schedule in which a dead node repeatedly returns just as another is cut off. Writes
/// resume while the partitioned node may still read its replica.
pub fn rejoins_schedule(seed: u64, until_ms: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0e5);
    let mut plan = Vec::new();
    let mut at = 3_000;
    while at + 5 * lease_ms < until_ms {
        let repaired = at + lease_ms * 4 + random.random_range(0..lease_ms / 2);
        plan.extend(rejoin_during_partition(at, repaired, lease_ms));
        at = repaired + random.random_range(500..1_500);
    }
    plan
}

/// Returns a schedule in which leases repeatedly end while writes are in flight. A follower is cut
/// off from the other one, and its messages to the leader are delayed.
pub fn late_schedule(seed: u64, until_ms: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x1a7e);
    let mut plan = Vec::new();
    let mut at = 3_000;
    while at + 2 * lease_ms < until_ms {
        let holds = at + random.random_range(lease_ms / 2..lease_ms * 9 / 10);
        let comes = at + random.random_range(lease_ms * 11 / 10..lease_ms * 7 / 5);
        plan.extend([
            (at, Fault::CutFollowers),
            (holds, Fault::HoldFromLeader),
            (comes, Fault::ReleaseFromLeader),
            (comes + lease_ms / 2, Fault::Heal),
        ]);
        at = comes + lease_ms / 2 + random.random_range(200..800);
    }
    plan
}

/// Returns a schedule of graceful stops, one at a time. Each node has time to leave, and then
/// restarts.
pub fn stops_schedule(seed: u64, nodes: usize, until_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x5709);
    let mut plan = Vec::new();
    let mut at = 3_000;
    while at + STOPS_WITHIN_MS < until_ms {
        let node = random.random_range(0..nodes);
        let back = at + STOPS_WITHIN_MS;
        if random.random_bool(0.5) {
            plan.push((at, Fault::Restart(node)));
        } else {
            plan.extend([(at, Fault::Stop(node)), (back, Fault::Start(node))]);
        }
        at = back + random.random_range(100..2_000);
    }
    plan
}

/// Returns a schedule that degrades the links of one node at a time. They fail in one direction,
/// delay some data as retransmissions do, or delay all data. The other nodes always reach each
/// other.
pub fn links_schedule(seed: u64, nodes: usize, until_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x11_4c5);
    let mut plan = Vec::new();
    let mut at = 3_000;
    loop {
        let until = at + random.random_range(4_000..8_000);
        if until >= until_ms {
            plan.sort_by_key(|(at, _)| *at);
            return plan;
        }
        let node = random.random_range(0..nodes);
        let others = (0..nodes).filter(|other| *other != node);
        match random.random_range(0..5) {
            0 => plan.extend(others.map(|other| (at, Fault::CutOneWay(node, other)))),
            1 => plan.extend(others.map(|other| (at, Fault::CutOneWay(other, node)))),
            2 => plan.extend(others.take(1).map(|other| (at, Fault::CutOneWay(node, other)))),
            3 => plan.push((at, Fault::Slow(node, random.random_range(100..1_500)))),
            _ => {
                for other in others {
                    plan.extend(packet_loss(&mut random, (node, other), at..until));
                }
            }
        }
        plan.push((until, Fault::Heal));
        at = until + random.random_range(4_000..6_000);
    }
}

/// Simulates packet loss between two nodes by repeatedly holding back their messages until a
/// retransmission.
fn packet_loss(
    random: &mut SmallRng,
    (a, b): (usize, usize),
    when: Range<u64>,
) -> Vec<(u64, Fault)> {
    let mut plan = Vec::new();
    let mut at = when.start;
    while at < when.end {
        let again = at + random.random_range(200..600);
        plan.extend([(at, Fault::HoldBetween(a, b)), (again, Fault::ReleaseBetween(a, b))]);
        at = again + random.random_range(50..800);
    }
    // Drop events after the interval, because healing the network delivers the last held messages
    // anyway.
    plan.retain(|(at, _)| *at < when.end);
    plan
}

/// Restarts every node, including the leader, one after the other within `lasts` milliseconds.
fn rolling_restart(random: &mut SmallRng, at: u64, nodes: usize, lasts: u64) -> Vec<(u64, Fault)> {
    let first = random.random_range(0..nodes);
    let gap = lasts / u64::try_from(nodes).unwrap_or(1);
    let mut plan = Vec::new();
    let mut next = at;
    for place in 0..nodes {
        let node = (first + place) % nodes;
        let seed = random.random();
        let ends =
            if random.random_bool(0.5) { Fault::Kill(node) } else { Fault::PowerCut(node, seed) };
        let down = random.random_range(0..=gap);
        plan.extend([(next, ends), (next + down, Fault::Start(node))]);
        next += gap;
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_schedule(nodes: usize, plan_of: impl Fn(u64) -> Vec<(u64, Fault)>) -> usize {
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let plan = plan_of(seed);
            assert_eq!(plan, plan_of(seed));
            let mut down = [false; 5];
            let mut cut = false;
            for (at, fault) in &plan {
                assert!(*at < 40_000);
                for fault in fault.resolve_with_leader(Some(1), nodes) {
                    kinds.extend(fault.name());
                    match fault {
                        Fault::Kill(n)
                        | Fault::PowerCut(n, _)
                        | Fault::Stop(n)
                        | Fault::Full(n, _) => down[n] = true,
                        Fault::Start(n) => down[n] = false,
                        Fault::Heal => cut = false,
                        Fault::ReleaseBetween(..)
                        | Fault::Restart(_)
                        | Fault::Damage(..)
                        | Fault::Rot(..)
                        | Fault::Hang(..) => {}
                        _ => cut = true,
                    }
                }
            }
            assert_eq!((down, cut), ([false; 5], false), "seed {seed}: {plan:?}");
        }
        kinds.len()
    }

    #[test]
    fn schedules_end_every_fault_in_time_and_cover_every_kind() {
        assert_eq!(check_schedule(3, |seed| schedule(seed, 3, 40_000)), 13);
        assert_eq!(check_schedule(3, |seed| stops_schedule(seed, 3, 40_000)), 2);
        assert_eq!(check_schedule(3, |seed| cache_schedule(seed, 3, 40_000, 2_000)), 14);
        assert_eq!(check_schedule(3, |seed| links_schedule(seed, 3, 40_000)), 3);
        assert_eq!(check_schedule(3, |seed| rejoins_schedule(seed, 40_000, 2_000)), 2);
        assert_eq!(check_schedule(3, |seed| late_schedule(seed, 40_000, 2_000)), 2);
        assert_eq!(check_schedule(5, |seed| cache_schedule(seed, 5, 40_000, 2_000)), 15);
    }
}
