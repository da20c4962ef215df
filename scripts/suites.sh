#!/bin/sh
# Reads the names of all lab tests, and prints those of a suite: suites.sh SUITE <NAMES. The lists are in
# netns-tests/suites. It fails if a test is in no suite, or if a list names what does not exist.
#
#     quick      the tests in quick.txt, which are those of `make test`
#     rest       those that gate.txt adds
#     usual      both, which are the tests of .ci/run
#     slow       those that slow.txt adds
#     changed    the slow ones that the changes since the commit SINCE touch, committed or not. By default,
#                that is where the branch has left its upstream, or else the last release.
#     all        the usual and the slow ones
#     timed      those in timed.txt, which have limits on speed
#     alone      those that run one by one
#     first      those that start first
set -eu
cd "$(dirname "$0")/.."
export LC_ALL=C
LISTS=netns-tests/suites
SOURCES=netns-tests/tests

suite=${1:?usage: scripts/suites.sh SUITE <NAMES}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cat >"$work/names"

mistake() {
    echo "$*" >>"$work/mistakes"
}

has_tests() { # BEGINNING
    grep -q "^$1" "$work/names"
}

# Turns the paths of source files into the beginnings of the names of their tests.
modules() {
    sed -e "s,^$SOURCES/,," -e 's,/mod\.rs$,,' -e 's,\.rs$,,' -e 's,/,::,g' -e 's/$/::/'
}

# Prints the lines of the first list that the second one lacks.
without() { # LIST LIST
    grep -vxFf "$work/$2" "$work/$1" || true
}

# Writes the tests whose names begin with a line of the list into a file of the same name.
read_list() { # NAME
    awk -v list="$LISTS/$1.txt" -v mistakes="$work/mistakes" '
        FILENAME != list { names[++count] = $0; next }
        /^[a-z].*::/ {
            is_found = 0
            for (n = 1; n <= count; n++) if (index(names[n], $0) == 1) is_found = chosen[n] = 1
            if (!is_found) print list ": no test has a name that begins with " $0 >>mistakes
        }
        END { for (n = 1; n <= count; n++) if (chosen[n]) print names[n] }
    ' "$work/names" "$LISTS/$1.txt" >"$work/$1"
}

check_lists() {
    sed -n 's/^for //p' $LISTS/slow.txt | tr ' ' '\n' | while read -r path; do
        [ -e "$path" ] || mistake "$LISTS/slow.txt: there is no $path"
    done

    cat "$work/all" "$work/timed" >"$work/listed"
    without names listed | while read -r name; do
        mistake "$name is in no suite: add it to gate.txt or slow.txt in $LISTS"
    done

    grep -rlE '^#\[(tokio::)?test' $SOURCES | xargs -r grep -L 'fn helper_' | modules | sort >"$work/written"
    sed 's/[^:]*$//' "$work/names" | sort -u >"$work/built"
    without written built | while read -r module; do
        mistake "The tests of $module are not built: declare that module"
    done
}

# Whoever builds a checkout trusts it already, also root in the checkout of a user.
repository() {
    git -c safe.directory="$PWD" "$@"
}

changed_files() {
    since=${SINCE:-$(repository merge-base HEAD '@{upstream}' 2>/dev/null || scripts/old-package.sh --commit)}
    repository diff --name-only --no-renames "$since" -- || {
        echo "Cannot compare with $since. SINCE must name a commit of this repository." >&2
        exit 1
    }
    repository ls-files --others --exclude-standard
}

# A source file of the lab touches its own tests. One without tests serves those of its folder.
touched_by_source() { # PATH
    beginning=$(echo "$1" | modules)
    until has_tests "$beginning"; do
        beginning=$(echo "$beginning" | sed 's/[^:]*::$//')
    done
    echo "$beginning"
}

# Prints the beginnings in each paragraph of slow.txt that names this file or a folder above it.
touched_by_file() { # PATH
    awk -v path="$1" '
        /^$/ { is_touched = 0 }
        /^for / { for (n = 2; n <= NF; n++) if (index(path "/", $n "/") == 1) is_touched = is_named = 1 }
        /^[a-z].*::/ && is_touched { print }
        END { exit !is_named }
    ' $LISTS/slow.txt && return

    echo "$1 is in no paragraph of $LISTS/slow.txt, so it touches every test." >&2
    cat "$work/names"
}

choose_changed() {
    changed_files >"$work/files"
    while read -r path; do
        case $path in
        "$SOURCES"/*.rs) touched_by_source "$path" ;;
        *) touched_by_file "$path" ;;
        esac
    done <"$work/files" >"$work/beginnings"

    sed 's/^/^/' "$work/beginnings" | grep -f - "$work/slow" >"$work/changed" || true
}

for list in quick gate slow timed alone first; do
    read_list $list
done
sort -u "$work/quick" "$work/gate" >"$work/usual"
sort -u "$work/usual" "$work/slow" >"$work/all"
without usual quick >"$work/rest"
without all usual >"$work/slow"

check_lists
if [ -e "$work/mistakes" ]; then
    cat "$work/mistakes" >&2
    exit 1
fi

case $suite in
changed) choose_changed ;;
quick | rest | usual | slow | all | timed | alone | first) ;;
*) echo "There is no suite \"$suite\". The beginning of scripts/suites.sh lists them." >&2 && exit 1 ;;
esac
cat "$work/$suite"
