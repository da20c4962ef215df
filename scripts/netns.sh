#!/bin/sh
# Runs the tests on real kernels, each in a process and in network namespaces of its own. JOBS of
# them run at a time; then those that measure time or need both processors run one by one. A test
# that fails is repeated alone, and the summary names it.
#
#     scripts/netns.sh [WORD...]    only the tests whose "module::name" contains one of the words
set -u
cd "$(dirname "$0")/.." || exit 1
CARGO=${CARGO:-cargo}
JOBS=${JOBS:-6}

# Beginnings of names. ALONE: tests that measure time or load. FIRST: the longest of the others.
ALONE="connections::many_clients scale:: storm:: safety_change::a_third hostile:: service_lease:: partition::clients
    blind_spots_host::a_killed_proxy lease::a_killed_vipd_that_is_started
    fencing_bmc::a_lost_holder_is_switched_off package:: fencing_failures::a_killed_fencing_node"
FIRST="kernels:: documents:: two_nodes:: fence_agents::redfish"

if [ "${1:-}" = --one ]; then
    # --one DIRECTORY EXECUTABLE NAME
    from=$(date +%s)
    if (cd netns-tests && timeout -k 10 400 "$3" --exact "$4" --nocapture) >"$2/$4.log" 2>&1; then result=ok; else
        result=FAILED
    fi
    printf '%s %d %s\n' "$result" $(($(date +%s) - from)) "$4" | tee -a "$2/results"
    exit 0
fi

dir=$(mktemp -d) || exit 1
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM HUP
: >"$dir/results"

# Builds all packages, like `make test`: with other features, every dependency is compiled again.
"$CARGO" test --locked --workspace --no-run 2>"$dir/build" || {
    cat "$dir/build" >&2
    exit 1
}
program=$PWD/$(sed -n 's/^ *Executable .*(\(.*\/netns-[0-9a-f]*\))$/\1/p' "$dir/build")
"$program" --list --format terse --ignored >"$dir/ignored" &&
    "$program" --list --format terse >"$dir/all" || exit 1
grep -vxFf "$dir/ignored" "$dir/all" | sed -n 's/: test$//p' >"$dir/tests"
if [ $# -gt 0 ]; then
    printf '%s\n' "$@" >"$dir/words"
    grep -Ff "$dir/words" "$dir/tests" >"$dir/some"
    mv "$dir/some" "$dir/tests"
fi
[ -s "$dir/tests" ] || {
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
    select_tests $FIRST >"$dir/parallel"
    select_tests -v $ALONE $FIRST >>"$dir/parallel"
}

run() { # JOBS <TESTS
    xargs -r -n1 -P "$1" scripts/netns.sh --one "$dir" "$program"
}
# Hosts with systemd share a root file system. To make it takes minutes, once.
"$program" --exact lab::the_root_file_system_of_hosts_is_made --ignored >"$dir/root" 2>&1 || {
    cat "$dir/root"
    exit 1
}
run "$JOBS" <"$dir/parallel"
run 1 <"$dir/alone"
sed -n 's/^FAILED [0-9]* //p' "$dir/results" >"$dir/failed"

: >"$dir/passed_alone"
while read -r name; do
    echo "repeated alone: $name"
    mv "$dir/$name.log" "$dir/$name.first"
    sed -i "/^FAILED [0-9]* $name\$/d" "$dir/results"
    echo "$name" | run 1
    grep -q "^ok [0-9]* $name\$" "$dir/results" && echo "$name" >>"$dir/passed_alone"
done <"$dir/failed"

sed -n 's/^FAILED [0-9]* //p' "$dir/results" | while read -r name; do
    printf '\n---- %s\n' "$name"
    cat "$dir/$name.log"
done
printf '\n%d tests passed, %d failed\n' "$(grep -c ^ok "$dir/results")" "$(grep -c ^FAILED "$dir/results")"
if [ -s "$dir/passed_alone" ]; then
    echo "failed at first, and passed when repeated alone:"
    sed 's/^/    /' "$dir/passed_alone"
fi
! grep -q ^FAILED "$dir/results"
