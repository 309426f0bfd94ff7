# shellcheck shell=bash
# Which tests belong to which tier, as filters for nextest. A test that is not named here runs in the basic tier if it
# is a unit test, and otherwise in `tests/run --rest`.
# shellcheck disable=SC2034 # tests/run and long.sh use these

# The names of the test programs in a folder, as Cargo finds them.
programs_in() {
  find "$1" -maxdepth 2 -name '*.rs' -printf '%P\n' | sed -nE 's#^([^/]+)(/main)?\.rs$#\1#p' | sort
}

mapfile -t core_programs < <(programs_in shared/core/tests)
mapfile -t system_programs < <(programs_in tests/tests | grep -Evx 'sim|docker_.*|soak|small_disks')
unit_targets=(--lib --bin dsctl "${core_programs[@]/#/--test=}")

# Exhaustive searches, which take longer than all other unit tests together.
models='package(dsync-core) & test(/^(cache::(readers|stream)::model_tests|speed)::/)'

# The basic tier, by test program. Its tests must need neither root nor anything in requirements.sh.
declare -A basic_tests=(
  [architecture]='all()'
  [sim]='test(::one_seed_that_is_asked_for)'
  [wire]='test(/^(golden.*|records|released|rights)::/)'
  [node]='test(/^(config|log_kill)::/)'
  [process]='test(/^(cli::(scripting|cache_cli|user_text)|queue::queue_cli|http::(cache|queues))::/)
    | test(/^(node::all_roles::one_port|raft::restart::five_hundred|http::locks::a_lock_is_held|security::closed::strangers)/)'
  [queue_conformance]='test(/::(one_id_is_one_job|a_dead_consumers_job|priorities_and|dead_after_the_last_attempt|all_bytes)/)'
  [cache]='test(/^nodes::a_(leader_ends|value_goes)/)'
  [resp]='test(/^scans::/)'
  [doctor]='test(/^(habits::|lock::(nothing_runs|stopped_nodes|a_wrong_port)|redis::a_redis_with_a_password)/)'
)
basic="(kind(lib) | not package(dsync-tests)) - ($models)"
basic_targets=("${unit_targets[@]}")
for program in "${!basic_tests[@]}"; do
  basic+=" | (binary_id(dsync-tests::$program) & (${basic_tests[$program]}))"
  basic_targets+=("--test=$program")
done

# The tests of the Redis store: standalone, with Sentinel and as a Cluster. The slow ones are for --long alone.
store='binary(/^(cache|doctor|process|queue|queue_conformance)$/) & test(/redis|^import::/) - test(/^generated::|::seldom_/)'
slow='binary(=process) | (test(/^(redis|redis_model)::/) - binary(=doctor))'

# Slow tests that have a quicker sibling in --rest. They are for --long alone. Each is a pattern for the start of a name.
seldom_tests=(
  '(admission::floods::seldom|node::busy|http::quick|redis_topologies)::'
  'import::(.*::)?seldom_'
  'large_collections::seldom_'
  'admission::floods::values_by_the_redis_protocol'
  '.*::a_prefix_token_sees_only_its_own_skipped'
  # The same test runs on Raft.
  '(http::(sqs|frozen)|work)::.*_on_redis$'
  'queue::full::.*::on_redis$'
  'raft::released::.*_in_redis_'
  'promises::a_full_redis_recovers'
  # A sample of their histories runs, or another fault of the same kind.
  'redis_model::(random_commands_|however_few)'
  'chaos::with_evictions'
  'http::cache_retries::writes_that_waited_until'
  'redis::(nodes_and_redis_die_in_turn|three_nodes_become_six)'
  'raft::replicas::a_(cache|queue)_node_with_another_state'
  'raft::slow_disks::(a_slow_follower_|holders_keep|nobody_competes|a_token_is_created|a_leader_is_replaced_although_all)'
  'rule_05::.*::(haproxy|cutting_nginx)$'
  '.*::redis_is_trimmed_when_it_fills_soon'
  # Shorter tests use the same client, page or rules.
  'http::sqs::a_worker_of_celery_outlasts'
  'http::page::(figures_come_first|long_lists|it_says_when)'
  'node::alerts::(jobs_that_die|lock_nodes_without_a_quorum)'
)
seldom="package(dsync-tests) & test(/^($(IFS='|' && echo "${seldom_tests[*]}"))/)"

# The simulations of --rest: the usual faults of each role. --long has all of them.
simulations='test(/^(cut_link|deployment|queue|recovery_time)::/) | test(::members_change_) | test(/^lock::(the_first_seeds|with_bad_links)/)
  | test(/^cache::(three_nodes|with_a_store|with_hang_ups|with_planned_stops)/)'
