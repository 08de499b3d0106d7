#!/bin/sh
# Runs each test once, in the parts that .config/release-check.txt lists:
#
#     release-check.sh [PART...]    runs these parts or all, unless they have passed, and prints the results of all
#     release-check.sh --status     only prints the results, and fails unless all parts have passed
#     release-check.sh --list       prints the names of the parts
#
# A part that fails does not stop the others. One that has passed is not run again until one of its inputs
# changes, so an interrupted check resumes, and a mend repeats only what it can affect. The parts run in a copy of
# the checkout, so they test exactly the inputs that are recorded, whatever is edited meanwhile.
set -euf
cd "$(dirname "$0")/.."
table=.config/release-check.txt
results=${RELEASE_CHECK_RESULTS:-$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check")}

refuse() {
    echo "release-check: error: $*" >&2
    exit 2
}

# Prints the values of a part's or a group's lines with this key, one a line: values NAME KEY
values() {
    awk -v name="$1" -v key="$2" '
        /^[a-z]/ { current = $1 }
        /^ / && current == name && $1 == key { for (i = 2; i <= NF; i++) print $i }' $table
}
names_with() { awk -v key="$1" '/^[a-z]/ { current = $1 } /^ / && $1 == key { print current }' $table; }
has() { echo "$1" | grep -qxF -- "$2"; }
list_files() { git -c core.quotePath=false ls-files --cached --others --exclude-standard -- "$@"; }

# The next functions print inputs. Each line has a value without spaces, two spaces, and a name.

# Names what standard input has.
checksum_of() { echo "$(sha256sum | cut -d ' ' -f 1)  $1"; }

# Git still lists a file whose deletion is not staged, and knows of a file's mode only whether it is executable.
file_inputs() {
    LC_ALL=C sort -u | while read -r file; do
        if [ -f "$file" ]; then printf '%s\0' "$file"; fi
    done | xargs -0 -r sh -c 'sha256sum "$@" && find "$@" -perm -u+x -printf "executable  %p\n"' sh
}

# Tests take commands, samples and tables from the manual, and find them by their headings. They read no prose.
page_inputs() {
    grep -E '^(tests|crates/testkit)/' | xargs -r -d '\n' grep -shoE '"docs/[a-z/-]+\.md"' | tr -d '"' |
        LC_ALL=C sort -u | while read -r page; do
        awk '
            /^ *```/ { in_block = !in_block }
            !in_block && /^#/ { if ($1 == "##") section = $0; heading = $0 }
            in_block || /^\|/ { print section, heading, $0 }' "$page" 2>&1 | checksum_of "$page"
    done
}

# The tests obey many variables, so all of their kinds count.
variable_inputs() {
    names=$(env | grep -oE '^(QUORATE|KIND_|KUBE_DIR|ETCD|NEXTEST_|TESTBED|RUSTFLAGS)[A-Z0-9_]*' |
        grep -vxE 'QUORATE_(SKIPS|ALLOWED_SKIPS|FOLLOWED|COMMIT)' | LC_ALL=C sort) || true
    for name in $names $(values "$1" variables); do printenv "$name" | checksum_of "the variable $name"; done
}

# shellcheck disable=SC2086 # Patterns are lists of words.
inputs() {
    echo "$(id -u)  the user"
    values "$1" command | checksum_of "its command"
    variable_inputs "$1"
    for program in $(values "$1" skips-without); do
        if command -v "$program" >/dev/null; then echo "installed  the program $program"; fi
    done

    own=$(for name in "$1" $(values "$1" groups); do values "$name" files; done)
    whole_pages=$(echo "$own" | grep '\.md$') || true
    unnamed=$(awk '/^ / && $1 == "files" { for (i = 2; i <= NF; i++) if ($i != ".") print ":!" $i }' $table)
    {
        # Git 2.39 misapplies an excluding pattern if all others begin with the same folder.
        list_files $own | grep -v '\.md$' || true
        list_files . $unnamed
        [ -z "$whole_pages" ] || list_files $whole_pages
    } | file_inputs
    list_files $own | page_inputs
}

# Prints a part's last verdict, unless an input has changed since. Its result has the verdict and then the inputs.
state() {
    if [ ! -f "$results/$1.result" ]; then
        echo "not run"
        return
    fi

    verdict=$(head -n 1 "$results/$1.result")
    if changes=$({ echo "$verdict" && inputs "$1"; } | diff "$results/$1.result" -); then
        echo "$verdict"
    else
        echo "outdated, because $(echo "$changes" | sed -n 's/^[<>] [^ ]*  //p' | head -n 1) has changed"
    fi
}
has_passed() { state "$1" | grep -q '^passed'; }

run() {
    echo "release-check: $1 runs; its output is in $results/$1.log"
    rm -f "$results/$1.result"
    tested=$(inputs "$1")
    : >"$results/$1.skips"
    : >"$results/$1.followed"

    begun=$(date +%s)
    # shellcheck disable=SC2046 # This is a list of arguments.
    if QUORATE_SKIPS=$results/$1.skips QUORATE_FOLLOWED=$results/$1.followed \
        "${MAKE:-make}" $(values "$1" command) >"$results/$1.log" 2>&1 9>&-; then
        verdict="passed in $(($(date +%s) - begun)) s"
        [ ! -s "$results/$1.skips" ] || verdict="$verdict, but has skipped tests"
    else
        verdict="FAILED in $(($(date +%s) - begun)) s; see $results/$1.log"
        tail -n 30 "$results/$1.log" >&2
    fi
    grep -h '^to repeat: ' "$results/$1.log" || true

    printf '%s\n%s\n' "$verdict" "$tested" >"$results/$1.new"
    mv "$results/$1.new" "$results/$1.result"
}

run_in_mirror() (
    checkout=$PWD
    # shellcheck source=scripts/mirror.sh
    . scripts/mirror.sh
    # Former releases are built from the history.
    git fetch --quiet --update-shallow "$checkout" +HEAD:refs/heads/history
    export RELEASE_CHECK_RESULTS="$results"

    waiting='' computing=''
    for part; do
        if has_passed "$part"; then continue; fi
        if has "$(names_with only-computes)" "$part"; then computing="$computing $part"; else waiting="$waiting $part"; fi
    done

    # Tests of real clusters wait much of the time, which leaves the processors to those that only compute.
    [ -z "$computing" ] || echo "release-check: these run beside the others, at the lowest priority:$computing"
    # shellcheck disable=SC2086 # This is a list of parts.
    sh scripts/beside.sh "sh scripts/release-check.sh --run$computing" sh scripts/release-check.sh --run $waiting
)

# Prints the results, and fails unless these parts have passed.
report() {
    left=''
    for part in $all; do
        verdict=$(state "$part")
        printf '%-18s %s\n' "$part" "$verdict"
        case $verdict in
        passed*) cat "$results/$part.skips" >>"${QUORATE_SKIPS:-/dev/stdout}" ;;
        *) left="$left $part" ;;
        esac
    done

    result=0
    for part; do
        case "$left " in *" $part "*) result=1 ;; esac
    done
    check_remedies || result=1

    if [ -n "$left" ]; then
        echo "release-check: these parts have not passed yet:$left"
    elif [ "$result" = 0 ]; then
        echo "release-check: all parts have passed"
    fi
    return "$result"
}

# Each row of tests/remedies/ is followed in the part that runs its test, so only all of these together can tell.
check_remedies() {
    set --
    for part in $(names_with follows-remedies); do
        case "$left " in *" $part "*) return 0 ;; esac
        set -- "$@" "$results/$part.followed"
    done
    sh scripts/remedies.sh --check "$@"
}

check_arguments() {
    for part; do
        has "$all" "$part" || refuse "there is no part $part; choose from: $(echo "$all" | paste -s -d ' ')"
    done
    for name in ARGS SEED SEEDS FIRST_SEED TARGETS PLATFORMS QUORATE QUORATE_SEED QUORATE_WALK QUORATE_TEST_BINARY \
        QUORATE_E2E_ARCHIVES QUORATE_E2E_ENGINE QUORATE_E2E_RIGHTS; do
        [ -z "$(printenv "$name")" ] || refuse "$name would change what is tested; give it to a single target instead"
    done
    [ "${ROUNDS:-1}" -ge 1 ] 2>/dev/null || refuse "ROUNDS has to be a number, 1 or more"

    # With one of these flags, make runs this script although it was asked to run nothing.
    flags=${MAKEFLAGS:-}
    case ${flags%% *} in
    -*) ;;
    *[nqt]*) refuse "run make without -n, -q and -t; PARTS=--status shows the results" ;;
    esac
}

all=$(names_with command)
[ "${1:-}" = --list ] || git rev-parse HEAD >/dev/null || refuse "git has to list the inputs; run this in a clone"

# shellcheck disable=SC2086 # This is a list of parts.
case ${1:-} in
--list) echo "$all" ;;
--status) report $all ;;
--run)
    shift
    for part; do run "$part"; done
    ;;
*)
    check_arguments "$@"
    [ $# -gt 0 ] || set -- $all
    mkdir -p "$results"
    trap 'echo "release-check: interrupted; run it again to resume" >&2; exit 130' INT TERM

    run_in_mirror "$@"
    report "$@"
    ;;
esac
