# shellcheck shell=bash
# The tiers, as filters for nextest. A module in the path of a test decides its tier:
#   basic                the basic tier. Such a test must need neither root nor anything in requirements.sh
#   long                 only `tests/run --long`
#   slow, model_tests    `tests/run --rest`, for unit tests
# Without such a module, a unit test runs in the basic tier, and any other test in `tests/run --rest`.
# shellcheck disable=SC2034 # tests/run and long.sh use these

# The names of the test programs in a folder, as Cargo finds them.
programs_in() {
  find "$1" -maxdepth 2 -name '*.rs' -printf '%P\n' | sed -nE 's#^([^/]+)(/main)?\.rs$#\1#p' | sort
}

mapfile -t core_programs < <(programs_in shared/core/tests)
mapfile -t system_programs < <(programs_in tests/tests | grep -Evx 'sim|docker_.*|soak|small_disks')
unit_targets=(--lib --bin dsctl "${core_programs[@]/#/--test=}")

unit='kind(lib) | not package(dsync-tests)'
slow_unit="($unit) & test(/(^|::)(slow|model_tests)::/)"
basic="(($unit) - ($slow_unit)) | binary_id(=dsync-tests::architecture) | test(/(^|::)basic::/)"
long='package(dsync-tests) & test(/(^|::)long::/)'

# The basic tier builds only the programs that have tests for it.
basic_targets=("${unit_targets[@]}" --test=architecture)
for program in sim "${system_programs[@]}"; do
  if grep -rqsw --include='*.rs' 'mod basic' "tests/tests/$program"{,.rs}; then basic_targets+=("--test=$program"); fi
done

# The tests of the Redis store: standalone, with Sentinel and as a Cluster. `tests/run --on` leaves out the slow ones.
store='binary(/^(cache|doctor|process|queue|queue_conformance)$/) & test(/redis|^import::/) - test(/^(generated|import::long)::/)'
slow_store='binary(=process) | (test(/^(redis|redis_model)::/) - binary(=doctor))'
