//! One suite for queues, run against both stores with real processes: three nodes on Redis, and three
//! with a log of their own. What a test says of a queue holds whichever node is asked.
//!
//! Each test names the error of the Python prototype that it stands against, where there was one.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod by_id;
mod cluster;
mod control;
mod dead_letters;
mod failures;
mod groups;
mod ids;
mod leases;
mod library;
mod limits;
mod options;
mod order;
mod views;
mod waiting;
mod weights;
mod workers;

/// One test of each scenario for each store.
macro_rules! suite {
    ($($file:ident: $($scenario:ident)*;)*) => {
        mod on_redis {
            $($(#[tokio::test]
            async fn $scenario() {
                let place = crate::cluster::Deployment::on_redis(stringify!($scenario)).await;
                crate::$file::$scenario(&place).await;
                place.check().await;
            })*)*
        }

        mod on_raft {
            $($(#[tokio::test]
            async fn $scenario() {
                let place = crate::cluster::Deployment::on_raft(stringify!($scenario)).await;
                crate::$file::$scenario(&place).await;
                place.check().await;
            })*)*
        }
    };
}

suite! {
    ids: one_id_is_one_job an_id_is_free_after_the_window equal_payloads_are_two_jobs all_bytes_and_sizes;
    order: priorities_and_then_first_in_first_out a_thousand_at_once delays_are_never_early;
    leases: a_dead_consumers_job_comes_back a_repeated_pop_gives_the_same_jobs
        given_back released_is_not_counted returned_together_in_their_order extended_in_time
        acknowledged_as_it_is_taken;
    failures: nacked_with_a_pause deaths_are_counted dead_after_the_last_attempt dead_after_the_last_lease rejected
        expired_in_its_time dead_letters_are_moved dead_letters_are_purged;
    control: paused_and_resumed purged deleted a_node_less limits_are_kept
        settings_at_the_same_time_all_stay;
    limits: a_full_queue_refuses a_full_queue_drops_the_oldest rate_and_jobs_in_flight a_rate_and_many_who_wait
        jobs_with_many_headers_fit_into_their_replies;
    waiting: a_push_at_another_node_wakes first_come_first_served
        who_goes_away_takes_nothing_along;
    views: looks_show_what_is_there counts_follow_a_job queues_are_listed_by_name
        an_unknown_queue_is_empty;
    options: a_taken_id_is_kept_refused_replaced_or_followed a_replacement_begins_the_delay_anew
        a_year_ahead_and_an_instant defaults_fill_what_is_left_out a_stale_fence_adds_nothing
        a_rate_below_one_a_second an_ack_is_repeated_without_a_dedup_window;
    by_id: waiting_jobs_are_cancelled_and_moved a_job_is_taken_from_its_consumer
        progress_and_results_reach_the_producer a_cancellation_and_a_time_limit_stop_the_handler
        a_wait_ends_with_its_own_push a_result_that_is_gone_is_no_success
        a_replacement_takes_over_after_a_failure a_job_is_given_back_for_later
        a_release_tells_the_next_consumer_why a_result_travels_with_the_next_pop;
    groups: one_of_a_group_at_a_time_in_order three_of_a_group_among_many_consumers
        a_large_group_does_not_hold_up_a_small_one who_holds_a_place
        a_full_queue_drops_from_the_group_that_has_waited_longest;
    weights: queues_are_served_by_their_weights an_idle_consumer_leases_only_what_it_gets;
    workers: pushes_of_many_tasks_keep_their_own_answers acks_of_many_tasks_keep_their_own_answers
        each_job_of_a_pop_is_renewed_until_its_own_guard_is_gone
        an_ack_that_travels_with_a_pop_counts_whatever_becomes_of_that
        jobs_that_were_fetched_ahead_go_back_in_order
        a_handler_that_returns_after_seeing_a_stop_is_not_acknowledged;
    dead_letters: the_library_manages_dead_letters_and_pauses dead_letters_are_filtered_by_kind_and_error
        dsctl_accepts_the_result_id_of_a_django_task a_celery_task_with_large_arguments_is_found_by_its_name;
}
