//! A plan of faults, drawn from a seed.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A node that is told to stop has done so by then: a service manager kills it later.
const STOPS_WITHIN_MS: u64 = 8_000;

/// What is wrong with the name servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    /// They answer after so many milliseconds.
    Slow(u64),
    /// They answer that they cannot tell.
    Failing,
}

/// What goes wrong, or right again, on nodes that are named by their place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process ends; its files stay as they are.
    Kill(usize),
    /// The machine loses power: what was not synced is gone, or some of it.
    PowerCut(usize, u64),
    /// It is told to stop, and does so in order.
    Stop(usize),
    /// It is told to stop, and starts again as soon as it has: others may not have seen that it left.
    Restart(usize),
    /// Its disk takes so many bytes more, and then none.
    Full(usize, u64),
    /// While it is down, its disk comes back shorter or with other bytes. If it notices, it gets a
    /// new disk.
    Damage(usize, u64),
    /// Bits of its log flip while it runs.
    Rot(usize, u64),
    /// The process ends, and its disk is empty.
    Wipe(usize),
    /// It has another address from its next start on.
    Move(usize),
    /// Each write to its disk takes so many milliseconds longer.
    Hang(usize, u64),
    /// It starts again, with room on its disk.
    Start(usize),
    /// Nothing passes between two nodes.
    Cut(usize, usize),
    /// Nothing passes from the first to the second.
    CutOneWay(usize, usize),
    /// A node is cut off from all others, clients included.
    Isolate(usize),
    /// A node is cut off from the other nodes; clients reach it.
    CutOff(usize),
    /// Two nodes are cut off from the other nodes together; clients reach them.
    CutOffTwo(usize, usize),
    /// What a node and the others send each other comes when this is mended, late but whole: to them
    /// it stands still, and clients reach it.
    Hold(usize),
    /// The same between two nodes.
    HoldBetween(usize, usize),
    /// What was held back between two nodes comes.
    ReleaseBetween(usize, usize),
    /// Each message between a node and the other nodes takes up to so many milliseconds.
    Slow(usize, u64),
    /// It stands still to clients, too.
    Pause(usize),
    /// Packets to its port are dropped, and come when this is mended; connections that it opens work.
    Deaf(usize),
    /// New connections to it are refused (true) or not answered; old ones live on.
    Closed(usize, bool),
    /// Look-ups of the nodes are slow, or fail.
    Names(Names),
    /// The memory's leader is killed.
    KillLeader,
    /// The last one counted from the leader is.
    KillFollower,
    /// The first one counted from the leader is cut off from the other nodes; clients reach it.
    CutOffFollower,
    /// What it and the other nodes send each other comes later.
    HoldFollower,
    /// The same between it and the leader alone.
    HoldFromLeader,
    /// The end of that.
    ReleaseFromLeader,
    /// Nothing passes between the first and the last one; the leader reaches both.
    CutFollowers,
    /// All that are down start again.
    StartAll,
    /// Everything passes between all again, and what was held back comes.
    Heal,
}

impl Fault {
    /// Its name in reports; `None` for what mends.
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

    /// What it is with that leader: nothing, where it names one and there is none.
    pub fn led_by(self, leader: Option<usize>, nodes: usize) -> Vec<Self> {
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

/// Faults and their mending as (milliseconds, fault), in order, all mended by `until_ms`.
pub fn schedule(seed: u64, nodes: usize, until_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xfa17);
    let mut plan = disk_faults(seed, nodes);
    // A majority of the disks is whole, and its nodes have taken the third one in again.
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
            // Names matter only to new connections.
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
            // All of them at once: what was acknowledged is on a quorum of disks.
            _ => {
                let seed = random.random();
                plan.extend((0..nodes).map(|n| (at, Fault::PowerCut(n, seed))));
                plan.extend((0..nodes).map(|n| (at + lasts, Fault::Start(n))));
            }
        }
        at += lasts;
    }
}

/// In five of six runs something befalls a disk, before anything else does.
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
        // If the rotten one leads, it has to read from its disk what the other has missed.
        _ if seed.is_multiple_of(2) => {
            let back = at + random.random_range(200..1_500);
            let other = (node + 1) % nodes;
            let rot = Fault::Rot(other, seed);
            vec![(at, Fault::Kill(node)), (back, rot), (back + 1, Fault::Start(node))]
        }
        _ => Vec::new(),
    }
}

/// The same for cache nodes with such a lease: faults that are over before anybody is counted out,
/// and those that last longer than leases; some begin while another lasts.
///
/// What matters most is a view that changes while somebody who does not hear of it has a lease: a
/// node starts anew just when another is cut off, or one after the other does, too quickly to be
/// missed.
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
                // A third one that was counted out comes back just then, and becomes the home of keys
                // that those two have leases of.
                let third = (0..nodes).find(|n| *n != node && *n != other).unwrap_or(0);
                let cut = at + 2 * lease_ms;
                vec![
                    (at, Fault::Kill(third)),
                    (cut, Fault::CutOffTwo(node, other)),
                    (cut + 20, Fault::Start(third)),
                    (at + lasts, Fault::Heal),
                ]
            }
            // The leader hears of the one at once, and the other does not hear of the new view.
            12 | 13 => vec![
                (at, Fault::CutOffFollower),
                (at + 10, Fault::KillFollower),
                (at + 30, Fault::StartAll),
                (at + lasts, Fault::Heal),
            ],
            14 | 15 => heal(Fault::CutFollowers),
            16 => heal(Fault::HoldFollower),
            17 => vec![(at, Fault::KillLeader), (at + 20, Fault::StartAll)],
            18 => one_by_one(&mut random, at, nodes, lasts),
            19 => heal(Fault::Pause(node)),
            20 | 21 => comes_back(at, at + lasts, lease_ms),
            22 => down(Fault::Stop(node)),
            23 | 24 => down(Fault::Full(node, random.random_range(0..20_000))),
            // All of them: the memory starts again.
            _ => {
                let seed = random.random();
                let cuts = (0..nodes).map(|n| (at, Fault::PowerCut(n, seed)));
                cuts.chain((0..nodes).map(|n| (at + lasts, Fault::Start(n)))).collect()
            }
        });
        at += if random.random_bool(0.3) { lasts / 2 } else { lasts };
    }
}

/// A node that was counted out comes back, and takes keys over from one that is cut off just then.
fn comes_back(at: u64, mended: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let cut = at + lease_ms * 8 / 5;
    vec![
        (at, Fault::KillFollower),
        (cut, Fault::CutOffFollower),
        (cut + 10, Fault::StartAll),
        (mended, Fault::Heal),
    ]
}

/// Again and again a node that was counted out comes back just when another is cut off, and takes
/// over keys that this one is the home of, to itself.
pub fn moves_schedule(seed: u64, until_ms: u64, lease_ms: u64) -> Vec<(u64, Fault)> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x0e5);
    let mut plan = Vec::new();
    let mut at = 3_000;
    while at + 5 * lease_ms < until_ms {
        let mended = at + lease_ms * 4 + random.random_range(0..lease_ms / 2);
        plan.extend(comes_back(at, mended, lease_ms));
        at = mended + random.random_range(500..1_500);
    }
    plan
}

/// Again and again a session ends while what is written by it is on its way: its node and its home
/// are cut from each other, and both reach the memory, the one late.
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

/// Planned stops, one after the other: each node has time to leave, and comes back.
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

/// Links of one node that are neither whole nor cut: they fail one way, bring a part of what they carry
/// late, as they do where it is lost and sent again, or bring all of it late. The others reach each other
/// all the time.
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
                    plan.extend(lossy(&mut random, (node, other), at..until));
                }
            }
        }
        plan.push((until, Fault::Heal));
        at = until + random.random_range(4_000..6_000);
    }
}

/// Again and again something is lost between two nodes, and comes when it is sent again.
fn lossy(random: &mut SmallRng, (a, b): (usize, usize), when: Range<u64>) -> Vec<(u64, Fault)> {
    let mut plan = Vec::new();
    let mut at = when.start;
    while at < when.end {
        let again = at + random.random_range(200..600);
        plan.extend([(at, Fault::HoldBetween(a, b)), (again, Fault::ReleaseBetween(a, b))]);
        at = again + random.random_range(50..800);
    }
    // The last one may be sent again after the links are whole.
    plan.retain(|(at, _)| *at < when.end);
    plan
}

/// Each node starts anew, one after the other, all within so long: the memory's leader among them.
fn one_by_one(random: &mut SmallRng, at: u64, nodes: usize, lasts: u64) -> Vec<(u64, Fault)> {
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

    fn mended(nodes: usize, plan_of: impl Fn(u64) -> Vec<(u64, Fault)>) -> usize {
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let plan = plan_of(seed);
            assert_eq!(plan, plan_of(seed));
            let mut down = [false; 5];
            let mut cut = false;
            for (at, fault) in &plan {
                assert!(*at < 40_000);
                for fault in fault.led_by(Some(1), nodes) {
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
    fn every_fault_is_mended_in_time_and_every_kind_occurs() {
        assert_eq!(mended(3, |seed| schedule(seed, 3, 40_000)), 13);
        assert_eq!(mended(3, |seed| stops_schedule(seed, 3, 40_000)), 2);
        assert_eq!(mended(3, |seed| cache_schedule(seed, 3, 40_000, 2_000)), 14);
        assert_eq!(mended(3, |seed| links_schedule(seed, 3, 40_000)), 3);
        assert_eq!(mended(3, |seed| moves_schedule(seed, 40_000, 2_000)), 2);
        assert_eq!(mended(3, |seed| late_schedule(seed, 40_000, 2_000)), 2);
        assert_eq!(mended(5, |seed| cache_schedule(seed, 5, 40_000, 2_000)), 15);
    }
}
