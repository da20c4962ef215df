#!/bin/sh
# Runs the tests on real kernels, each in a process and in network namespaces of its own. Up to
# JOBS of them run at a time, as far as the processors have room; then those that measure time or
# need both processors run one by one.
#
# No test is repeated. The first failure ends the run, unless KEEP_GOING is set. The log of a failed
# test is printed, and stays in target/test-logs.
#
#     scripts/netns.sh [--slow] [WORD...]
#
#     --slow    the tests with #[ignore], instead of the others
#     WORD      only the tests whose "folder::file::name" contains one of the words
set -u
cd "$(dirname "$0")/.." || exit 1
CARGO=${CARGO:-cargo}

# Beginnings of names. ALONE: tests that measure time or load. FIRST: the longest of the others.
ALONE="proxies::connections::many_clients stress::scale:: stress::storm:: systemd::service_lease::
    addressing::bgp_outages::
    vrrp::partition::clients install::package:: install::stack:: fence::watchdog:: quorum::clocks::
    quorum::short_lease::two_hosts vrrp::hostile::a_flood vrrp::hostile::a_few
    vrrp::hostile::the_answers checks::blind_spots_host::a_killed_proxy
    quorum::lease::a_killed_vipd_can_keep commands::drill:: vrrp::wire::every_packet
    vrrp::wire::priority_0 addressing::restored_address::a_deleted_address_is_back_within
    checks::blind_spots::the_address_leaves_a_hung quorum::lease::the_default_lease_replaces
    install::kernels::three_hosts vrrp::stories::"
FIRST="install::kernels:: install::quick_start:: install::migrate:: install::documents:: fence::two_nodes:: fence::fence_agents::redfish"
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
    has_ended() { [ -z "${KEEP_GOING:-}" ] && grep -q ^FAILED "$1/results"; }
    (
        flock 9
        has_ended "$2" || wait_for_room "$2"
        ! has_ended "$2" && : >"$2/running/$5"
    ) 9>"$2/lock" || exit 0
    from=$(date +%s)
    # Linux shares the processors among sessions first, and systemd starts each service in a new one.
    # So a test gets a session, too. Otherwise a host that boots starves the proxies of other tests.
    # It also gets its own list of network namespaces: ip complains about half-made ones of others.
    # Ctrl-C does not reach that session, so the test is told when this script ends.
    # shellcheck disable=SC2016 # for the inner shell
    if (cd netns-tests && VIPD_LAB_LOGS=1 exec setpriv --pdeathsig TERM setsid --wait \
        unshare --mount --propagation private \
        sh -c 'mkdir -p /run/netns && mount -t tmpfs netns /run/netns && exec "$@"' sh \
        timeout -k 10 "$4" "$3" --include-ignored --exact "$5" --nocapture) >"$2/$5.log" 2>&1; then
        result=ok
        rm "$2/$5.log"
    else
        [ $? -ne 124 ] || echo "ended after $4 seconds" >>"$2/$5.log"
        result=FAILED
    fi
    rm "$2/running/$5"
    printf '%s %d %s\n' "$result" $(($(date +%s) - from)) "$5" | tee -a "$2/results"
    exit 0
fi

if [ "${1:-}" = --slow ]; then
    shift
    wanted=-x JOBS=${JOBS:-6} seconds=1800
    # Three emulated daemons need a whole processor. With less, they cannot keep their lease.
    # Three container engines need both.
    ALONE="$ALONE install::kernels::hosts_serve install::kernels::other_qdiscs install::kernels::lvs
        install::arm64:: install::engines::"
else
    wanted=-vx JOBS=${JOBS:-10} seconds=400
fi

mkdir -p target/test-logs || exit 1
dir=$(mktemp -d "$PWD/target/test-logs/$(date +%Y%m%d-%H%M%S).XXX") || exit 1
trap 'grep -q ^FAILED "$dir/results" || rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM HUP
: >"$dir/results"
mkdir "$dir/running"

# Builds all packages, like `make test`: with other features, every dependency is compiled again.
"$CARGO" test --locked --workspace --test system --test netns --no-run --message-format json-render-diagnostics \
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
"$program" --exact harness::lab::helper_makes_the_root_file_system_of_hosts --ignored >"$dir/root" 2>&1 || {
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
