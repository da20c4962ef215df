#!/bin/bash
# Runs parts of the tests, and counts their results: test.sh PART... The parts are the functions
# `part_*` below. A failure ends neither its part nor the run. The Makefile calls this script, and
# installs the packages.
# shellcheck disable=SC2317,SC2329 # the parts are called by name
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
export CARGO=${CARGO:-cargo}

# Tests outside the lab that only measure speed. They have #[ignore].
TIMED=(five_hundred_checks_cost_little a_reload_of_many_addresses_is_quick)
# The simulator's tests in `make test`. Without optimisation, the others would take too long.
SCENES=(cluster:: drain::automatic:: lease::storm::a_holder lease::storm::an_unreachable_holder)
# If no test of the package vipd is built, cargo gives the macros other settings, and builds the core
# again. So the smallest one goes with the simulator and the model.
SAME_BUILD=(--test alloc)

# For tests that run for less time than it would take to optimise the core. .ci/run does that anyway.
QUICK_BUILD=(--config scripts/unoptimised.toml)
[ -z "${VIPD_ONE_BUILD:-}" ] || QUICK_BUILD=()
UNIT=(--lib --bin bench --test parts --test alloc)

# Always the whole workspace: a single package has other features, and would be built again.
cargo_test() {
    "$CARGO" test --locked --workspace --no-fail-fast "$@"
}

quick_test() {
    cargo_test "${QUICK_BUILD[@]}" "$@"
}

# All that .ci/run needs.
part_build() {
    cargo_test "${UNIT[@]}" --test sim --test model --test system --test netns --no-run
}

part_unit() {
    local status=0
    # One build keeps more processors busy than two.
    quick_test "${UNIT[@]}" --test sim --no-run || return

    quick_test "${UNIT[@]}" -- --quiet || status=1
    quick_test "${SAME_BUILD[@]}" --test sim -- --quiet "${SCENES[@]}" || status=1
    return $status
}

# The quick suite of the lab. Without privileges it does not run, which only .ci/run takes for a failure.
part_quick() {
    local reason
    if reason=$(scripts/root.sh "make test" 2>&1); then
        scripts/netns.sh quick
        return
    fi

    echo "$(grep -c '^[a-z]' netns-tests/suites/quick.txt) tests did not run. $reason" >"$work/skipped"
    [ -z "${VIPD_REQUIRE_LAB:-}" ]
}

part_simulator() {
    cargo_test "${SAME_BUILD[@]}" --test sim -- --quiet "${SCENES[@]/#/--skip=}"
}

part_search() {
    VIPD_SEEDS=full cargo_test "${SAME_BUILD[@]}" --test sim -- --quiet --include-ignored --skip lease::storm::storm
}

part_model() {
    cargo_test "${SAME_BUILD[@]}" --test model -- --quiet
}

# Outside of tests/system, a test that needs root or an installed program, or that takes a minute, has #[ignore].
part_privileged() {
    quick_test --lib --test parts -- --ignored "${TIMED[@]/#/--skip=}"
}

part_system() {
    cargo_test --test system
}

part_lab() {
    if [ -z "${TESTS:-}" ]; then
        scripts/netns.sh usual
        return
    fi

    # shellcheck disable=SC2086 # a list of words
    scripts/netns.sh all $TESTS
}

part_lab_rest() {
    scripts/netns.sh rest
}

part_lab_changed() {
    scripts/netns.sh changed
}

part_lab_slow() {
    scripts/netns.sh slow
}

part_storm() {
    VIPD_STORM=5000 cargo_test "${SAME_BUILD[@]}" --test sim -- --ignored --exact lease::storm::storm
}

part_fuzz() {
    fuzz/run.sh 15
}

part_timed() {
    cargo_test --test parts --test system -- --ignored --nocapture "${TIMED[@]}"
}

part_lab_timed() {
    scripts/netns.sh timed
}

# Reads the output of cargo's tests and of netns.sh.
summarise() {
    local skipped=0
    echo
    sed -n -e 's/^---- \(.*\) stdout ----$/FAILED \1/p' -e '/^FAILED .*: see /p' "$work/output"
    [ -z "$failed_parts" ] || echo "These parts failed, or could not be run:$failed_parts"
    if [ -e "$work/skipped" ]; then
        cat "$work/skipped"
        read -r skipped _ <"$work/skipped"
    fi

    awk -v skipped="$skipped" '
        /^test result: / { passed += $4; failed += $6 }
        /^ok [0-9]+ [^ ]+$/ { passed++ }
        /^FAILED [0-9]+ [^ ]+$/ { failed++ }
        END { printf "%d passed, %d failed%s\n", passed, failed, skipped ? ", " skipped " skipped" : "" }
    ' "$work/output"
}

work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP

failed_parts=
for part; do
    SECONDS=0
    "part_$part" | tee -a "$work/output" || failed_parts="$failed_parts $part"
    echo "The part \"$part\" took $SECONDS s."
done
summarise
[ -z "$failed_parts" ]
