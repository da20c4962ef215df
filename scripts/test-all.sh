#!/bin/bash
# Runs all tests but those of `make bench-limits` on the commit that is checked out, and ends with one
# summary. `make test-all` calls this script, and installs the packages.
#
# The run takes hours, so it may be interrupted. The next one on the same commit leaves out what has
# passed: whole parts of test.sh, and single tests of the lab. To begin again, delete the directory of
# the commit in target/test-all.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

# The parts of test.sh that pass or fail as a whole.
PARTS=(unit privileged search model system timed storm fuzz)
LAB_PARTS=(lab lab_slow)

# With these, a result would be that of other programs, or of fewer tests.
unset TESTS VIPD_BIN VIPD_BLESS "${!SIM_@}" "${!VIPD_TRIAL_@}"

# Whoever builds a checkout trusts it already, also root in the checkout of a user.
repository() {
    git -c safe.directory="$PWD" --no-optional-locks "$@"
}

# A file that git does not know, such as the log of this run, is no change.
changes() {
    repository status --short --untracked-files=no
}

is_unchanged() {
    [ "$(repository rev-parse HEAD)" = "$commit" ] && [ -z "$(changes)" ]
}

# Adds a name to the file `passed` or `failed`.
record() { # FILE NAME
    if ! is_unchanged; then
        echo "The checkout is no longer that of $commit, so the run ends, and $2 does not count." >&2
        kill -TERM $$
        exit 1
    fi
    echo "$2" >>"$results/$1"
}

# Passes the output of the lab on, and records each result in it.
record_lab() {
    local line
    while IFS= read -r line; do
        printf '%s\n' "$line"
        if [[ $line =~ ^ok\ [0-9]+\ ([^ ]+)$ ]]; then
            record passed "${BASH_REMATCH[1]}"
        elif [[ $line =~ ^FAILED\ [0-9]+\ ([^ ]+)$ ]]; then
            record failed "${BASH_REMATCH[1]}"
        fi
    done
}

run() {
    local part
    for part in "${PARTS[@]}"; do
        if grep -qxF "$part" "$results/passed"; then
            continue
        elif scripts/test.sh "$part"; then
            record passed "$part"
        else
            record failed "$part"
        fi
    done

    local names
    names=$(scripts/netns.sh --list) && is_unchanged || return
    echo "$names" >"$results/lab"
    VIPD_PASSED=$results/passed scripts/test.sh "${LAB_PARTS[@]}" | record_lab
}

# Prints a heading and the lines of the standard input, unless there are none.
list() { # HEADING
    sed -e "1i\\$1" -e 's/^/    /'
}

# Fails unless everything has passed.
summarise() {
    local all failed missing
    all=$(printf '%s\n' "${PARTS[@]}" && { cat "$results/lab" 2>/dev/null || echo "the lab"; })
    failed=$(grep -vxFf "$results/passed" <<<"$all" | grep -xFf "$results/failed")
    missing=$(grep -vxFf "$results/passed" <<<"$all" | grep -vxFf "$results/failed")

    echo
    grep . <<<"$missing" | list "These have not run:"
    grep -xFf "$results/passed" "$results/failed" | sort -u | list "These failed, and passed in a later run:"
    grep . <<<"$failed" | list "These have failed:"

    if [ -z "$failed$missing" ]; then
        echo "Every test has passed on $commit."
        return
    fi
    echo "Not every test has passed on $commit: $(grep -cxFf "$results/passed" <<<"$all") parts and lab" \
        "tests passed, $(grep -c . <<<"$failed") failed, and $(grep -c . <<<"$missing") have not run."
    echo "Run 'make test-all' again to continue with those that have not passed."
    return 1
}

if [ ! -e .git ] || ! commit=$(repository rev-parse HEAD); then
    echo "No test has run: the results are kept for a commit, so this needs git and a clone of vipd." >&2
    exit 1
fi
if ! is_unchanged; then
    echo "No test has run: the results are kept for a commit, so commit or stash these changes first:" >&2
    changes >&2
    exit 1
fi

results=$PWD/target/test-all/$commit
mkdir -p "$results" && touch "$results/passed" "$results/failed" || exit 1
exec 9>target/test-all/lock
if ! flock --nonblock 9; then
    echo "No test has run: 'make test-all' is already running in this checkout." >&2
    exit 1
fi

# The tests get a process group of their own, so that any signal to this script ends them all.
set -m
run </dev/null 9>&- &
tests=$!
set +m
trap 'kill -TERM -- -$tests 2>/dev/null' INT TERM HUP

# A signal ends the first wait.
wait $tests || wait
summarise
