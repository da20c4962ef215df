#!/bin/sh
# Runs the tests on real kernels, each in a process and in network namespaces of its own. Up to
# JOBS of them run at a time, as far as the processors have room. Those in
# netns-tests/suites/alone.txt then run one by one.
#
# No test is repeated. Each run leaves a directory in target/test-logs, with the seconds of each test,
# its processor time, and the logs of those that failed.
#
#     scripts/netns.sh SUITE [WORD...]
#     scripts/netns.sh --list [SUITE]
#
#     SUITE    one of those in scripts/suites.sh; `timed` runs one by one, with its limits on speed
#     WORD     only the tests whose "folder::file::name" contains one of the words
#     --list   print the names of the suite, or else of `all`, and run no test
#
# The tests that are named in the file VIPD_PASSED are left out.
set -u
cd "$(dirname "$0")/.." || exit 1
CARGO=${CARGO:-cargo}
# Under sudo, the PATH of an ordinary user may lack these.
PATH=$PATH:/usr/sbin:/sbin

# Only other tests, or this script, start a test with this in its name.
HELPER=::helper_

# Waits until a processor is idle half of the time, or no other test runs. On a machine that has
# no time left, fence agents and health checks miss their timeouts, as they should. Programs under
# `nice` give way, so their time counts as idle.
wait_for_room() { # DIRECTORY
    while [ -n "$(ls "$1/running")" ]; do
        read -r _ _ nice _ idle _ </proc/stat
        before=$((nice + idle))
        sleep 0.3
        read -r _ _ nice _ idle _ </proc/stat
        # In hundredths of a second.
        [ $((nice + idle - before)) -lt 15 ] || break
    done
}

if [ "${1:-}" = --one ]; then
    # --one DIRECTORY EXECUTABLE SECONDS NAME
    (
        flock 9
        wait_for_room "$2"
        : >"$2/running/$5"
    ) 9>"$2/lock"
    from=$(date +%s)
    # Linux shares the processors among sessions first, and systemd starts each service in a new one.
    # So a test gets a session, too. Otherwise a host that boots starves the proxies of other tests.
    # It also gets its own list of network namespaces: ip complains about half-made ones of others.
    # Ctrl-C does not reach that session, so the test is told when this script ends.
    # shellcheck disable=SC2016 # for the inner shell
    if (cd netns-tests && VIPD_LAB_LOGS=1 exec setpriv --pdeathsig TERM setsid --wait \
        unshare --mount --propagation private \
        sh -c 'mkdir -p /run/netns && mount -t tmpfs netns /run/netns && exec "$@"' sh \
        timeout -k 10 "$4" "$3" --exact "$5" --include-ignored --nocapture) >"$2/$5.log" 2>&1; then
        result=ok
        rm "$2/$5.log"
    else
        [ $? -ne 124 ] || echo "ended after $4 seconds" >>"$2/$5.log"
        result=FAILED
    fi
    times >"$2/running/$5"
    # The second line has the user and system time of the children, each as in "1m2.5s".
    awk -F '[ms]' -v name="$5" 'NR == 2 { printf "%d %s\n", 60 * ($1 + $3) + $2 + $4, name }' \
        "$2/running/$5" >>"$2/processor"
    rm "$2/running/$5"
    printf '%s %d %s\n' "$result" $(($(date +%s) - from)) "$5" | tee -a "$2/results"
    exit 0
fi

suite=${1:?usage: scripts/netns.sh SUITE [WORD...]}
shift

mkdir -p target/test-logs || exit 1
logs=$(mktemp -d "target/test-logs/$(date +%Y%m%d-%H%M%S)-${suite#--}.XXX") || exit 1
chmod 755 "$logs"
dir=$PWD/$logs/work
mkdir -p "$dir/running"
: >"$dir/results"
: >"$dir/processor"
keep_results() {
    sort -k2,2nr "$dir/results" >"$logs/seconds"
    sort -nr "$dir/processor" >"$logs/processor-seconds"
    find "$dir" -name '*.log' -exec mv {} "$logs" ';'
    rm -rf "$dir"
}
trap keep_results EXIT
trap 'exit 130' INT TERM HUP

# With a test of the package vipd, cargo builds its programs, too. Emulated machines run `system`.
build="--test system"
[ "$suite" != quick ] || [ -n "${VIPD_ONE_BUILD:-}" ] || build="--test parts --config scripts/unoptimised.toml"
# shellcheck disable=SC2086 # a list of options
"$CARGO" test --locked --workspace $build --test netns --no-run \
    --message-format json-render-diagnostics >"$dir/build" || exit 1
program=$(sed -n 's/.*"executable":"\([^"]*\/netns-[0-9a-f]*\)".*/\1/p' "$dir/build")

"$program" --list --format terse | sed -n 's/: test$//p' | grep -vF "$HELPER" >"$dir/names" || exit 1
if [ "$suite" = --list ]; then
    scripts/suites.sh "${1:-all}" <"$dir/names"
    exit
fi

for list in "$suite" alone first; do
    scripts/suites.sh "$list" <"$dir/names" >"$dir/$list" || exit 1
done
if [ "$suite" = changed ] && [ ! -s "$dir/changed" ]; then
    echo "The changes touch no slow test."
    exit
fi

printf '%s\n' "${@:-::}" | grep -Ff - "$dir/$suite" >"$dir/chosen" || {
    echo "no test in the suite \"$suite\" has a name with: $*" >&2
    exit 1
}
grep -vxFf "${VIPD_PASSED:-/dev/null}" "$dir/chosen" >"$dir/tests"

case $suite in
slow | changed | all) JOBS=${JOBS:-6} seconds=1800 ;;
timed) JOBS=1 seconds=400 && export VIPD_TIMED=1 ;;
*) JOBS=${JOBS:-12} seconds=400 ;;
esac

runs() { # PATTERN
    grep -qE "^($1)" "$dir/tests"
}

# What the tests share is made first. They would wait for it, and then all boot their hosts at once.
prepare() {
    roots=harness::lab::helper_makes_the_root
    ! runs proxies::trial:: || roots=::helper_makes_the_root
    "$program" --ignored $roots >"$dir/roots" 2>&1 || {
        cat "$dir/roots" >&2
        return 1
    }

    if [ -z "${VIPD_PACKAGE:-}" ]; then
        built=${VIPD_BIN:-${program%/deps/*}}
        VIPD_PACKAGE=$(DPKG_DEB_COMPRESSOR_TYPE=none scripts/package.sh deb "$built" "$dir/package") || return
        export VIPD_PACKAGE
    fi

    # If one of these builds fails, the tests that need it repeat it, and report that.
    ! runs 'install::upgrade::|proxies::trial::mixed::|proxies::settings::an_upgrade' ||
        scripts/old-package.sh >/dev/null || true
    ! runs install::distributions:: || scripts/portable.sh dev || true
    ! runs install::arm64:: || scripts/arm64.sh target >/dev/null || true
}
if [ "$suite" != quick ]; then
    began=$(date +%s)
    prepare || exit 1
    echo "The root file systems and the packages took $(($(date +%s) - began)) s."
fi

run() { # JOBS <TESTS
    xargs -r -n1 -P "$1" scripts/netns.sh --one "$dir" "$program" "$seconds"
}
all=$(grep -c . "$dir/tests")
echo "running $all tests in network namespaces; each line has the result, the seconds and the name"
{
    grep -xFf "$dir/first" "$dir/tests"
    grep -vxFf "$dir/first" "$dir/tests"
} | grep -vxFf "$dir/alone" | run "$JOBS"
grep -xFf "$dir/alone" "$dir/tests" | run 1

# Indented, so that test.sh does not count the results in a log.
sed -n 's/^FAILED [0-9]* //p' "$dir/results" | while read -r name; do
    printf '\nFAILED %s: see %s\n' "$name" "$logs/$name.log"
    sed 's/^/    /' "$dir/$name.log"
done
echo "The seconds of each test are in $logs/seconds."
[ "$(grep -c ^ok "$dir/results")" -eq "$all" ]
