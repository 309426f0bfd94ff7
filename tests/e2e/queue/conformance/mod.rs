//! Conformance tests for queues. Each scenario runs on three real nodes, once with Redis and once
//! with Raft as the store. The behavior must be the same whichever node a client asks.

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

/// Generates a test for each scenario and store. The scenario's name is also the name of its queue.
macro_rules! suite {
    ($($file:ident: $($scenario:ident)*;)*) => {
        mod on_redis {
            $($(#[tokio::test]
            async fn $scenario() {
                let place = crate::queue::conformance::cluster::Deployment::on_redis(stringify!($scenario)).await;
                crate::queue::conformance::$file::$scenario(&place).await;
                place.audit_queue().await;
            })*)*
        }

        mod on_raft {
            $($(#[tokio::test]
            async fn $scenario() {
                let place = crate::queue::conformance::cluster::Deployment::on_raft(stringify!($scenario)).await;
                crate::queue::conformance::$file::$scenario(&place).await;
                place.audit_queue().await;
            })*)*
        }
    };
}

mod basic {
    suite! {
        ids:
            one_id_is_one_job_even_if_pushed_repeatedly
            all_bytes_round_trip_and_oversized_or_invalid_jobs_are_refused;
        order:
            priorities_and_then_push_order_decide_the_delivery_order;
        leases:
            a_dead_consumers_job_is_redelivered_when_its_lease_expires;
        failures:
            dead_after_the_last_attempt_fails;
    }
}

suite! {
    ids:
        a_job_id_can_be_reused_after_the_dedup_window
        jobs_with_equal_payloads_are_settled_independently;
    order:
        batches_of_1000_jobs_work_and_larger_pushes_are_refused
        delayed_jobs_are_never_delivered_early;
    leases:
        a_repeated_pop_gives_the_same_jobs
        giving_back_a_pop_requeues_its_jobs_unless_the_pop_was_retried
        releasing_a_job_does_not_count_as_an_attempt
        jobs_released_or_nacked_in_one_batch_keep_their_order
        extending_a_lease_prevents_redelivery
        a_pop_with_ack_removes_jobs_without_leasing_them;
    failures:
        a_nacked_job_is_redelivered_after_its_delay_or_backoff
        metrics_count_expired_leases_and_dead_letters_once
        a_job_becomes_a_dead_letter_when_its_last_lease_expires
        a_rejected_job_becomes_a_dead_letter_immediately
        a_job_past_its_ttl_becomes_a_dead_letter_unless_it_is_leased
        redriven_dead_letters_go_to_the_tail_with_their_attempts_reset
        dead_letters_are_purged_by_id_or_oldest_first;
    control:
        a_paused_queue_delivers_nothing_until_it_is_resumed
        a_purge_removes_all_jobs_except_dead_letters
        deleting_a_queue_removes_its_jobs_limits_and_statistics
        queues_stay_available_when_a_node_is_killed
        limits_are_stored_and_invalid_limits_change_nothing
        concurrent_changes_to_different_settings_all_take_effect;
    limits:
        a_full_queue_refuses_new_jobs
        a_full_queue_with_drop_oldest_dead_letters_the_oldest_ready_job
        rate_and_in_flight_limits_throttle_delivery
        waiting_consumers_are_served_as_fast_as_the_rate_limit_allows
        jobs_with_many_headers_fit_into_their_replies;
    waiting:
        a_push_at_any_node_wakes_a_waiting_consumer
        waiting_consumers_are_served_in_arrival_order
        a_consumer_that_disconnects_while_waiting_keeps_no_job;
    views:
        peek_and_show_return_the_stored_jobs
        queue_statistics_reflect_pops_and_acks
        queues_are_listed_by_name
        an_unknown_queue_is_empty;
    options:
        if_exists_decides_what_a_push_with_an_existing_id_does
        replacing_a_delayed_job_restarts_its_delay
        jobs_can_be_delayed_by_a_year_or_until_an_absolute_time
        queue_settings_supply_the_options_that_a_job_omits
        a_successor_keeps_the_options_of_its_push
        a_schedule_pushes_its_job_with_all_options
        a_push_with_a_stale_fencing_token_is_refused
        a_rate_limit_below_one_job_per_second_is_enforced
        a_repeated_ack_succeeds_even_without_a_dedup_window;
    by_id:
        waiting_jobs_can_be_cancelled_and_rescheduled
        a_forced_release_revokes_the_lease_and_redelivers_the_job
        progress_and_results_reach_the_producer
        a_cancellation_and_a_time_limit_stop_the_handler
        push_and_wait_never_reports_another_job_with_the_same_id
        waiting_for_a_job_whose_result_has_expired_exits_66
        a_replacement_takes_over_when_the_running_job_fails
        a_release_with_a_delay_postpones_the_job_without_using_an_attempt
        the_reason_for_a_release_reaches_the_next_consumer
        an_http_pop_can_carry_the_results_of_earlier_jobs;
    groups:
        by_default_a_group_delivers_jobs_serially_in_push_order
        a_group_limit_of_three_holds_across_many_consumers
        a_large_group_does_not_hold_up_a_small_one
        a_group_limit_also_applies_to_jobs_that_failed_before_it_was_set
        a_full_queue_drops_from_the_group_that_has_waited_longest;
    weights:
        queues_are_served_by_their_weights
        an_idle_consumer_leases_only_what_it_gets;
    workers:
        concurrent_pushes_each_get_their_own_result
        concurrent_acks_each_get_their_own_result
        each_job_of_a_batch_is_renewed_until_its_guard_is_dropped
        an_ack_sent_with_a_pop_succeeds_even_if_the_pop_fails_or_waits
        prefetched_jobs_are_returned_to_the_queue_in_order
        a_handler_that_returns_after_seeing_a_stop_is_not_acknowledged;
    dead_letters:
        the_library_manages_dead_letters_and_pauses
        dead_letters_are_filtered_by_kind_and_error
        renamed_dead_letters_are_redriven_only_by_id
        an_import_renames_a_dead_letter_whose_id_is_in_use
        dsctl_accepts_the_result_id_of_a_django_task
        a_celery_task_with_large_arguments_is_found_by_its_name;
}
