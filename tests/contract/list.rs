//! All scenarios.

use dsync_core::node::Role::{Cache, Lock, Queue};

use crate::client::Feature;
use crate::front::Page;
use crate::rules::{failover, grants, jobs, nesting, pages, redis, requests, waits};
use crate::scenario::Fault::{CutOff, Deaf, Frozen, Killed, Stopped};
use crate::scenario::Moment::{AfterTicket, Late};
use crate::scenario::Scenario;
use crate::scenario::Victim::{Follower, Leader};
use crate::scenario::Way::{
    Addresses, BareHaproxy, CuttingHaproxy, CuttingNginx, Front, FrontAndNodes, Haproxy, Nginx,
};

/// Builds a scenario that is named after its function.
macro_rules! rule {
    ($rule:literal, $role:ident, $module:ident::$play:ident) => {
        Scenario::new($rule, $role, stringify!($play), |cell| Box::pin($module::$play(cell)))
    };
}

pub(crate) fn scenarios() -> Vec<Scenario> {
    [
        request_scenarios(),
        failover_scenarios(),
        lock_scenarios(),
        nesting_scenarios(),
        page_scenarios(),
        job_scenarios(),
        redis_protocol_scenarios(),
    ]
    .concat()
}

fn request_scenarios() -> Vec<Scenario> {
    let mut all = vec![
        rule!(1, Lock, requests::the_answer_of_a_grant_is_lost).proxied().include_in_sample(),
        rule!(1, Lock, requests::the_answer_of_a_grant_is_lost).proxied().connected_via(Haproxy),
        rule!(1, Lock, requests::the_answer_of_a_release_is_lost).proxied(),
        rule!(1, Lock, waits::a_waiter_keeps_its_place).with_fault(Leader, Killed),
        rule!(1, Lock, waits::a_waiter_keeps_its_place)
            .with_fault(Follower, Killed)
            .connected_via(Nginx),
        rule!(1, Lock, requests::an_identity_is_reused_for_a_lock).needs(Feature::OwnIdentity),
        rule!(2, Queue, requests::a_push_is_in_doubt).proxied().include_in_long_sample(),
        rule!(2, Queue, requests::a_push_is_in_doubt).proxied().connected_via(Haproxy),
        rule!(2, Queue, requests::a_push_is_in_doubt).proxied().connected_via(Nginx),
        rule!(2, Lock, requests::a_grant_is_in_doubt).proxied(),
        rule!(3, Lock, waits::a_long_wait_ends_without_the_lock),
        rule!(3, Lock, waits::a_long_wait_ends_without_the_lock).connected_via(CuttingNginx),
        rule!(4, Queue, requests::all_nodes_refuse).include_in_sample(),
        rule!(4, Lock, requests::all_nodes_refuse),
        rule!(4, Queue, requests::the_caller_sets_the_time_limit),
        rule!(4, Lock, requests::the_caller_sets_the_time_limit),
        rule!(4, Lock, waits::a_wait_counts_beside_the_time_limit),
        rule!(4, Lock, grants::a_request_is_cancelled_in_an_outage)
            .proxied()
            .needs(Feature::Background)
            .include_in_sample(),
        rule!(4, Lock, grants::a_wait_is_cancelled_in_an_outage).proxied(),
        rule!(4, Lock, grants::a_holder_is_cancelled_in_an_outage)
            .proxied()
            .needs(Feature::Background),
        rule!(4, Queue, jobs::a_worker_is_cancelled_in_an_outage).proxied(),
        rule!(6, Lock, requests::an_error_is_a_value).needs(Feature::Errors).include_in_sample(),
    ];
    let on_both_stores = [
        rule!(1, Queue, requests::the_answer_of_a_push_is_lost).proxied(),
        rule!(1, Queue, jobs::the_answer_of_a_pop_is_lost).proxied(),
        rule!(1, Queue, jobs::all_answers_of_a_pop_are_lost).proxied(),
        rule!(1, Queue, requests::an_identity_is_reused_for_a_job).needs(Feature::OwnIdentity),
        rule!(3, Queue, requests::a_queue_is_full).include_in_sample(),
    ];
    all.extend(on_both_stores.into_iter().flat_map(for_both_stores));
    for way in [Addresses, Haproxy, Nginx] {
        all.push(rule!(6, Lock, requests::a_lock_has_an_odd_name).connected_via(way));
        all.push(
            rule!(6, Queue, jobs::a_job_has_odd_texts)
                .connected_via(way)
                .include_in_sample_if(way == Nginx),
        );
    }
    all
}

fn failover_scenarios() -> Vec<Scenario> {
    let mut all = vec![
        rule!(5, Lock, failover::waits_outlast_cuts).connected_via(CuttingHaproxy),
        rule!(5, Lock, failover::waits_outlast_cuts).connected_via(CuttingNginx),
        rule!(5, Queue, failover::workers_outlast_cuts).connected_via(CuttingHaproxy),
        rule!(5, Queue, failover::workers_outlast_cuts).connected_via(CuttingNginx),
    ];
    for fault in [Stopped, Killed, Frozen, CutOff] {
        all.push(rule!(5, Lock, failover::locks_go_on).with_fault(Follower, fault).at(Late));
        for victim in [Leader, Follower] {
            for way in [Addresses, Haproxy, BareHaproxy, CuttingNginx] {
                let locks = rule!(5, Lock, failover::locks_go_on)
                    .with_fault(victim, fault)
                    .connected_via(way);
                all.push(
                    locks.include_in_long_sample_if(
                        (victim, fault, way) == (Leader, Frozen, Haproxy),
                    ),
                );
            }
            for way in [Addresses, BareHaproxy, CuttingNginx] {
                let jobs = rule!(5, Queue, failover::jobs_go_on)
                    .with_fault(victim, fault)
                    .connected_via(way);
                all.push(jobs.include_in_long_sample_if(
                    (victim, fault, way) == (Leader, Killed, CuttingNginx),
                ));
            }
        }
    }
    all
}

fn lock_scenarios() -> Vec<Scenario> {
    vec![
        rule!(7, Lock, waits::a_waiter_is_killed),
        rule!(7, Lock, waits::a_waiter_is_killed).at(AfterTicket),
        rule!(7, Lock, waits::a_waiter_is_killed)
            .connected_via(BareHaproxy)
            .include_in_long_sample(),
        rule!(7, Lock, waits::a_waiter_is_killed).connected_via(BareHaproxy).at(AfterTicket),
        rule!(7, Lock, waits::a_waiter_is_killed).connected_via(Nginx),
        rule!(7, Lock, waits::a_waiter_is_paused),
        rule!(7, Lock, waits::the_asked_lease_begins_with_the_grant).at(Late),
        rule!(7, Lock, waits::a_wait_is_longer_than_the_lease).include_in_long_sample(),
        rule!(8, Lock, grants::a_wait_is_cancelled),
        rule!(8, Lock, grants::a_wait_is_cancelled).connected_via(BareHaproxy),
        rule!(8, Lock, grants::a_wait_is_cancelled_at_its_grant).proxied().include_in_sample(),
        rule!(8, Lock, grants::a_request_is_cancelled_at_its_grant).proxied(),
        rule!(8, Lock, grants::a_holder_is_interrupted),
        rule!(8, Lock, grants::a_release_comes_late),
        rule!(8, Lock, grants::a_child_of_the_holder_ends)
            .needs(Feature::Children)
            .include_in_sample(),
        rule!(8, Lock, grants::a_grant_is_dropped).needs(Feature::Handles),
        rule!(8, Lock, grants::two_threads_share_a_handle).needs(Feature::HandlesAfterLoss),
        rule!(9, Lock, grants::a_holder_is_cut_off).proxied().include_in_sample(),
        rule!(9, Lock, grants::a_holder_is_cut_off).proxied().connected_via(Haproxy),
        rule!(9, Lock, grants::a_holder_is_paused).proxied(),
        rule!(9, Lock, grants::a_lock_is_taken_away),
        rule!(9, Lock, grants::another_cluster_takes_the_addresses),
    ]
}

fn nesting_scenarios() -> Vec<Scenario> {
    vec![
        rule!(14, Lock, nesting::an_exclusive_lock_is_nested_in_itself),
        rule!(14, Lock, nesting::a_shared_lock_is_nested_in_itself)
            .needs(Feature::Modes)
            .include_in_sample(),
        rule!(14, Lock, nesting::two_holders_nest_a_semaphore).needs(Feature::Modes),
        rule!(14, Lock, nesting::two_holders_wait_for_each_other).include_in_sample(),
        rule!(14, Lock, nesting::parallel_tasks_take_turns).include_in_sample(),
    ]
}

fn page_scenarios() -> Vec<Scenario> {
    let mut all = vec![
        rule!(15, Queue, pages::a_token_is_not_sent_in_clear)
            .connected_via(Front(Page::Html))
            .include_in_sample(),
    ];
    for page in [Page::Redirect, Page::Html, Page::Json, Page::Unavailable, Page::Gone] {
        let scenarios = [
            rule!(3, Queue, pages::a_page_is_no_push)
                .include_in_sample_if(matches!(page, Page::Redirect | Page::Json)),
            rule!(3, Lock, pages::a_page_is_no_grant),
            rule!(5, Lock, pages::a_hold_outlasts_a_page),
            rule!(5, Queue, pages::a_worker_outlasts_a_page),
            rule!(9, Lock, pages::a_page_is_no_renewal)
                .include_in_long_sample_if(page == Page::Json),
        ];
        all.extend(scenarios.map(|scenario| scenario.connected_via(Front(page))));
        all.push(
            rule!(5, Queue, pages::a_push_fails_over_past_a_page)
                .connected_via(FrontAndNodes(page))
                .include_in_sample_if(page == Page::Html),
        );
    }
    all
}

fn job_scenarios() -> Vec<Scenario> {
    let mut all = vec![
        rule!(10, Queue, jobs::a_handler_is_asynchronous)
            .needs(Feature::Futures)
            .include_in_sample(),
        rule!(10, Queue, jobs::a_child_of_the_handler_ends).needs(Feature::Children),
        rule!(10, Queue, jobs::a_worker_is_killed),
        rule!(10, Queue, jobs::a_worker_is_paused),
        rule!(12, Queue, jobs::a_busy_worker_is_signalled),
        rule!(12, Queue, jobs::an_idle_worker_is_signalled),
        rule!(12, Queue, jobs::an_idle_worker_is_signalled).connected_via(BareHaproxy),
        rule!(12, Queue, jobs::the_grace_period_ends).needs(Feature::Grace),
        rule!(13, Queue, jobs::nothing_can_be_taken),
        rule!(13, Queue, jobs::a_drain_reports_only_jobs_that_still_fail).include_in_sample(),
        rule!(16, Queue, jobs::a_worker_takes_its_lease_from_the_queue).include_in_sample(),
    ];
    let on_both_stores = [
        rule!(10, Queue, jobs::handlers_end_badly).include_in_sample(),
        rule!(11, Queue, jobs::a_job_ends_in_an_outage).include_in_sample(),
        rule!(11, Queue, jobs::the_answer_of_an_ack_is_lost).proxied(),
        rule!(12, Queue, jobs::a_worker_is_signalled_twice).include_in_sample(),
        rule!(13, Queue, jobs::a_rate_limit_holds_jobs_back).include_in_sample(),
        rule!(13, Queue, jobs::another_consumer_holds_jobs_back),
    ];
    all.extend(on_both_stores.into_iter().flat_map(for_both_stores));
    all
}

fn redis_protocol_scenarios() -> Vec<Scenario> {
    let mut all = vec![
        rule!(2, Cache, redis::changes_are_in_doubt).with_fault(Leader, Deaf),
        rule!(4, Cache, redis::all_nodes_refuse).include_in_sample(),
        rule!(4, Cache, redis::the_caller_sets_the_time_limit),
        rule!(5, Cache, redis::a_lock_outlasts_cuts).connected_via(CuttingHaproxy),
        rule!(6, Cache, redis::keys_have_odd_names).connected_via(Haproxy),
        rule!(9, Cache, redis::a_lock_is_taken_away).include_in_sample(),
        rule!(9, Cache, redis::a_holder_is_paused),
        rule!(9, Cache, redis::the_node_of_a_holder_is_cut_off).with_fault(Follower, CutOff),
        rule!(9, Cache, redis::the_node_of_a_holder_is_cut_off).with_fault(Leader, CutOff),
        rule!(2, Cache, redis::changes_are_in_doubt)
            .with_fault(Follower, Deaf)
            .include_in_long_sample(),
        rule!(3, Cache, redis::the_cache_is_full).include_in_sample(),
        rule!(6, Cache, redis::keys_have_odd_names).include_in_sample(),
        rule!(8, Cache, redis::a_release_comes_late).include_in_sample(),
    ];
    for fault in [Stopped, Killed, Frozen, CutOff] {
        let fails = |victim| rule!(5, Cache, redis::a_node_fails).with_fault(victim, fault);
        for victim in [Leader, Follower] {
            for way in [Addresses, Haproxy] {
                let in_sample = (victim, fault, way) == (Leader, Killed, Addresses);
                all.push(fails(victim).connected_via(way).include_in_long_sample_if(in_sample));
            }
        }
    }
    all
}

fn for_both_stores(scenario: Scenario) -> [Scenario; 2] {
    [scenario.clone().on_redis().include_in_sample_if(false), scenario]
}
