#!/bin/sh
# Runs the tests on real kernels, each in a process and in network namespaces of its own. JOBS of
# them run at a time; then those that measure time or need both processors run one by one.
#
# No test is repeated. The first failure ends the run, unless KEEP_GOING is set. The log of a failed
# test is printed, and stays in target/test-logs.
#
#     scripts/netns.sh [--slow] [WORD...]
#
#     --slow    the tests with #[ignore], instead of the others
#     WORD      only the tests whose "module::name" contains one of the words
set -u
cd "$(dirname "$0")/.." || exit 1
CARGO=${CARGO:-cargo}

# Beginnings of names. ALONE: tests that measure time or load. FIRST: the longest of the others.
ALONE="connections::many_clients scale:: storm:: hostile:: service_lease:: partition::clients
    blind_spots_host::a_killed_proxy package:: stack:: watchdog::"
FIRST="kernels:: documents:: two_nodes:: fence_agents::redfish"
# Only other tests, or this script, start a test with this in its name.
HELPER=::helper_

if [ "${1:-}" = --one ]; then
    # --one DIRECTORY EXECUTABLE SECONDS NAME
    [ -n "${KEEP_GOING:-}" ] || ! grep -q ^FAILED "$2/results" || exit 0
    from=$(date +%s)
    if (cd netns-tests && VIPD_LAB_LOGS=1 timeout -k 10 "$4" "$3" --include-ignored --exact "$5" --nocapture) \
        >"$2/$5.log" 2>&1; then
        result=ok
        rm "$2/$5.log"
    else
        [ $? -ne 124 ] || echo "ended after $4 seconds" >>"$2/$5.log"
        result=FAILED
    fi
    printf '%s %d %s\n' "$result" $(($(date +%s) - from)) "$5" | tee -a "$2/results"
    exit 0
fi

if [ "${1:-}" = --slow ]; then
    shift
    wanted=-x JOBS=${JOBS:-3} seconds=1800
else
    wanted=-vx JOBS=${JOBS:-6} seconds=400
fi

mkdir -p target/test-logs || exit 1
dir=$(mktemp -d "$PWD/target/test-logs/$(date +%Y%m%d-%H%M%S).XXX") || exit 1
trap 'grep -q ^FAILED "$dir/results" || rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM HUP
: >"$dir/results"

# Builds all packages, like `make test`: with other features, every dependency is compiled again.
"$CARGO" test --locked --workspace --test parts --test netns --no-run --message-format json-render-diagnostics \
    >"$dir/build" || exit 1
program=$(sed -n 's/.*"executable":"\([^"]*\/netns-[0-9a-f]*\)".*/\1/p' "$dir/build")
"$program" --list --format terse --ignored >"$dir/ignored" &&
    "$program" --list --format terse >"$dir/all" || exit 1
printf '%s\n' "${@:-::}" >"$dir/words"
grep "$wanted" -Ff "$dir/ignored" "$dir/all" | sed -n 's/: test$//p' | grep -vF "$HELPER" |
    grep -Ff "$dir/words" >"$dir/tests" || {
    echo "no test name contains: $*" >&2
    exit 1
}

# The lines of $dir/tests that begin with one of the words; with -v, the other lines.
select_tests() {
    invert=
    [ "$1" != -v ] || { invert=-v && shift; }
    # shellcheck disable=SC2086 # empty or one word
    printf '^%s\n' "$@" | grep $invert -f - "$dir/tests"
}
# shellcheck disable=SC2086 # lists of words
{
    select_tests $ALONE >"$dir/alone"
    select_tests $FIRST | grep -vxFf "$dir/alone" >"$dir/parallel"
    select_tests -v $ALONE $FIRST >>"$dir/parallel"
}

run() { # JOBS <TESTS
    xargs -r -n1 -P "$1" scripts/netns.sh --one "$dir" "$program" "$seconds"
}
# Hosts with systemd share a root file system. To make it takes minutes, once.
"$program" --exact lab::helper_makes_the_root_file_system_of_hosts --ignored >"$dir/root" 2>&1 || {
    cat "$dir/root"
    exit 1
}
run "$JOBS" <"$dir/parallel"
run 1 <"$dir/alone"

sed -n 's/^FAILED [0-9]* //p' "$dir/results" | while read -r name; do
    printf '\n---- %s\n' "$name"
    cat "$dir/$name.log"
done
all=$(grep -c . "$dir/tests")
passed=$(grep -c ^ok "$dir/results")
failed=$(grep -c ^FAILED "$dir/results")
printf '\n%d tests passed, %d failed, %d did not run\n' "$passed" "$failed" $((all - passed - failed))
sed -n "s|^FAILED [0-9]* \(.*\)|FAILED \1: see ${dir#"$PWD"/}/\1.log|p" "$dir/results"
[ "$passed" -eq "$all" ]
