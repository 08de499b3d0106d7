#!/bin/sh
# Runs each test once, in the parts that .config/release-check.txt lists: release-check.sh [--list | PART...]
#
# A part that fails does not stop the others. One that has passed is not run again until one of its inputs
# changes, so an interrupted check resumes, and a mend repeats only what it can affect.
set -euf
cd "$(dirname "$0")/.."
table=.config/release-check.txt
results=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check")
make=${MAKE:-make}

refuse() {
    echo "release-check: error: $*" >&2
    exit 2
}

# Prints the values of a part's or a group's lines with this key: values NAME KEY
values() {
    awk -v name="$1" -v key="$2" '/^[a-z]/ { current = $1 } /^ / && current == name && $1 == key { $1 = ""; print }' $table
}
names_with() { awk -v key="$1" '/^[a-z]/ { current = $1 } /^ / && $1 == key { print current }' $table; }
has() { echo "$1" | grep -qxF -- "$2"; }

patterns() {
    values "$1" files
    for group in $(values "$1" groups); do values "$group" files; done
}

list_files() { git -c core.quotePath=false ls-files --cached --others --exclude-standard -- "$@"; }

# Prints the checksums of the files that standard input names. Git still lists a file whose deletion is not staged.
checksums() {
    while read -r file; do
        if [ -f "$file" ]; then printf '%s\0' "$file"; fi
    done | xargs -0 -r sha256sum
}

# Tests take commands, samples and tables from the manual, and find them by their headings. They read no prose.
page_checksum() {
    sum=$(awk '/^ *```/ { in_block = !in_block } in_block || /^(#|\|)/' "$1" | sha256sum)
    echo "${sum%% *}  $1"
}

# Prints all that a part's result depends on, with a name at the end of each line.
# shellcheck disable=SC2046,SC2086 # Patterns and names are lists of words.
inputs() {
    echo "$(id -u)  the user"
    echo "$(values "$1" command | sha256sum | cut -d ' ' -f 1)  its command"
    for variable in $(values "$1" variables); do echo "=$(printenv "$variable" || true)  $variable"; done

    own=$(patterns "$1")
    listed=$(awk '/^ / && $1 == "files" { for (i = 2; i <= NF; i++) if ($i != ".") print ":!" $i }' $table)
    case $own in *' *.md'*) left_out='^$' ;; *) left_out='\.md$' ;; esac
    { list_files $own && list_files . $listed; } | LC_ALL=C sort -u | grep -v "$left_out" | checksums

    for page in $(list_files $own | grep -E '^(tests|crates/testkit)/' | xargs -r -d '\n' grep -shoE '"docs/[a-z/-]+\.md"' |
        tr -d '"' | LC_ALL=C sort -u); do
        if [ -f "$page" ]; then page_checksum "$page"; fi
    done
}

# Prints a part's last verdict, unless an input has changed since.
state() {
    if [ ! -f "$results/$1.result" ]; then
        echo "not run"
        return
    fi

    changed=$(inputs "$1" | diff "$results/$1.inputs" - | sed -n 's/^[<>] [^ ]*  //p' | head -n 1)
    if [ -n "$changed" ]; then echo "outdated, because $changed has changed"; else cat "$results/$1.result"; fi
}
has_passed() { state "$1" | grep -q '^passed'; }

run() {
    echo "release-check: $1 runs; its output is in $results/$1.log"
    rm -f "$results/$1.result"
    # They are taken first, so an edit during the run outdates its result.
    inputs "$1" >"$results/$1.inputs"
    : >"$results/$1.skips"
    : >"$results/$1.followed"

    begun=$(date +%s) verdict=passed
    # shellcheck disable=SC2046,SC2086 # These are lists of arguments.
    QUORATE_SKIPS=$results/$1.skips QUORATE_FOLLOWED=$results/$1.followed $make $(values "$1" command) \
        >"$results/$1.log" 2>&1 || {
        verdict=FAILED
        tail -n 30 "$results/$1.log" >&2
    }

    grep -h '^to repeat: ' "$results/$1.log" || true
    echo "$verdict in $(($(date +%s) - begun)) s" >"$results/$1.result"
}

# Each row of tests/remedies/ is followed in the part that runs its test, so only all of these together can tell.
check_remedies() {
    set --
    for part in $(names_with follows-remedies); do
        has_passed "$part" || { echo "not checked until $part has passed" && return; }
        set -- "$@" "$results/$part.followed"
    done

    if sh scripts/remedies.sh --check "$@" >&2; then echo passed; else echo FAILED && return 1; fi
}

all=$(names_with command)
case ${1:-} in
--list)
    echo "$all"
    exit
    ;;
--run)
    shift
    for part; do run "$part"; done
    exit
    ;;
esac

git rev-parse HEAD >/dev/null || refuse "git has to list the files that the parts depend on; run this in a clone"

for part; do
    has "$all" "$part" || refuse "there is no part $part; choose from: $(echo "$all" | paste -s -d ' ')"
done
for name in ARGS SEED SEEDS FIRST_SEED TARGETS PLATFORMS QUORATE_WALK QUORATE_TEST_BINARY QUORATE_E2E_ENGINE QUORATE_E2E_RIGHTS; do
    [ -z "$(printenv "$name")" ] || refuse "$name would leave out tests; give it to a single target instead"
done
# With one of these flags, make succeeds for a part that has failed or not run at all.
flags=${MAKEFLAGS:-}
case ${flags%% *} in
-*) ;;
*[inqt]*) refuse "run make without -i, -n, -q and -t, or each part would count as passed" ;;
esac

mkdir -p "$results"
trap 'echo "release-check: interrupted; run it again to resume" >&2; exit 130' INT TERM

chosen=${*:-$all} waiting='' computing=''
for part in $chosen; do
    if has_passed "$part"; then continue; fi
    if has "$(names_with only-computes)" "$part"; then computing="$computing $part"; else waiting="$waiting $part"; fi
done

# Tests of real clusters wait most of the time, which leaves the processors to those that only compute.
# shellcheck disable=SC2086 # These are lists of parts.
if [ -n "$computing" ] && [ -n "$waiting" ]; then
    echo "release-check: these run beside the others, at the lowest priority:$computing"
    sh scripts/beside.sh "sh scripts/release-check.sh --run$computing" sh scripts/release-check.sh --run $waiting
else
    sh scripts/release-check.sh --run $waiting $computing
fi

result=0
for part in $all; do
    printf '%-18s %s\n' "$part" "$(state "$part")"
    if [ -f "$results/$part.result" ]; then cat "$results/$part.skips" >>"${QUORATE_SKIPS:-/dev/stdout}"; fi
done
for part in $chosen; do has_passed "$part" || result=1; done

remedies=$(check_remedies) || result=1
printf '%-18s %s\n' "(remedies)" "$remedies"
exit "$result"
