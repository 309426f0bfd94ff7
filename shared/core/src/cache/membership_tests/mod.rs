//! Membership with all kinds of faults: rights of two views never overlap, and after the faults
//! all nodes soon serve again.

mod cases;
mod sim;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner};

use self::sim::{Fault, Kept, Net, Sim};

const LEASES: [u64; 3] = [300, 600, 1_200];
const LONGEST: u64 = 1_200;

#[derive(Debug, Clone)]
struct Plan {
    seed: u64,
    nodes: usize,
    /// Whether all nodes have the same lease length.
    even: bool,
    net: Net,
    faults: Vec<(u64, Fault)>,
}

fn faults(even: bool) -> impl Strategy<Value = Vec<(u64, Fault)>> {
    let node = 0_usize..5;
    let lease = if even { vec![600] } else { LEASES.to_vec() };
    // If lease lengths differ, the protocol requires a backing store that loses no data.
    let kept = if even { vec![Kept::All, Kept::Older, Kept::Nothing] } else { vec![Kept::All] };
    let fault = prop_oneof![
        4 => (node.clone(), 50_u64..3_000).prop_map(|(node, ms)| Fault::Pause(node, ms)),
        2 => node.clone().prop_map(Fault::Crash),
        4 => (node.clone(), any::<bool>(), prop::sample::select(lease), prop::bool::weighted(0.2))
            .prop_map(|(node, elsewhere, lease, back)| Fault::Start { node, elsewhere, lease, back }),
        1 => node.clone().prop_map(Fault::Leave),
        1 => (node, any::<bool>()).prop_map(|(node, is)| Fault::CutOff(node, is)),
        1 => prop::sample::select(kept).prop_map(Fault::Restart),
        1 => (50_u64..2_000).prop_map(Fault::MemoryDown),
    ];
    prop::collection::vec((0_u64..1_500, fault), 1..14)
}

fn plans() -> impl Strategy<Value = Plan> {
    let net = (0_u64..3, 0_u64..3, 100_u64..2_000).prop_map(|(lost, late, latest)| Net {
        lost_percent: lost * 8,
        late_percent: late * 8,
        latest,
    });
    let even = any::<bool>();
    let faults = even.prop_flat_map(|even| (Just(even), faults(even)));
    (any::<u64>(), 3_usize..=5, net, faults).prop_map(|(seed, nodes, net, (even, faults))| Plan {
        seed,
        nodes,
        even,
        net,
        faults,
    })
}

/// Runs a plan. On failure, returns the violated invariant and the trace that led to it.
fn run(plan: &Plan) -> Result<u64, String> {
    let mut sim = Sim::new(plan.seed, plan.net);
    for node in 0..plan.nodes {
        let lease = if plan.even { 600 } else { LEASES[(node + plan.nodes) % LEASES.len()] };
        sim.start(node, false, lease, false);
    }
    for (pause, fault) in &plan.faults {
        sim.advance(sim.now + pause);
        if sim.broken.is_none() {
            sim.inject_fault(fault);
        }
    }
    sim.advance(sim.now + LONGEST);
    sim.heal();
    sim.advance(sim.now + 6 * LONGEST);
    if let Some(why) = &sim.broken {
        return Err(format!("{why}\n{}", sim.failure_report()));
    }
    if sim.runs.is_empty() {
        return Ok(sim.served);
    }
    let Some(agreed) = sim.agreed_epoch() else {
        return Err(format!("they do not all serve in one view\n{}", sim.failure_report()));
    };
    sim.advance(sim.now + 3 * LONGEST);
    match sim.agreed_epoch() {
        Some(still) if still == agreed => Ok(sim.served),
        _ => Err(format!("the view changes without need\n{}", sim.failure_report())),
    }
}

/// With fewer plans, this test misses `tests/suites/mutants/cache-lost-view-ignored.patch`. Set
/// `PROPTEST_CASES` to run more.
#[test]
fn rights_of_two_views_never_overlap() {
    let given = Config::default();
    let cases = 12 * given.cases;
    let max_shrink_iters = given.max_shrink_iters.min(2_000);
    let mut runner = TestRunner::new_with_rng(
        Config { cases, failure_persistence: None, max_shrink_iters, ..given },
        TestRng::deterministic_rng(RngAlgorithm::ChaCha),
    );
    match runner.run(&plans(), |plan| run(&plan).map(drop).map_err(TestCaseError::fail)) {
        Ok(()) => {}
        Err(TestError::Fail(why, plan)) => panic!("this plan fails: {plan:#?}\n{why}"),
        Err(TestError::Abort(why)) => panic!("aborted: {why}"),
    }
}
