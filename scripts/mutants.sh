#!/bin/sh
# Tests the tests of the planner: inserts one fault at a time into its code (.cargo/mutants.toml
# says where), and fails if the tests do not notice it, unless crates/plan/tests/excused-mutants.txt lists that
# fault.
#
# The stories run first, because they are quick to build and to run. Faults that they
# do not notice are tested again with the short version of the walk, which needs an optimised
# build. JOBS is the number of faults that are tested at the same time [2]. Arguments are passed to
# cargo-mutants, such as `--file crates/plan/src/rules/update.rs` or `--shard 0/4`.
#
# A line in the list of excused faults is the output of cargo-mutants without line and column, then
# ` # ` and the reason:
#     crates/plan/src/rules/update.rs: replace wait -> bool with true # only ever asked when it is true
set -eu
cd "$(dirname "$0")/.."

excused=crates/plan/tests/excused-mutants.txt
found=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mutants
begun=$(date +%s)

if ! cargo mutants --version >/dev/null 2>&1; then
    echo "mutants: installing cargo-mutants; it compiles for some minutes"
    cargo install --locked cargo-mutants
fi

if unreasoned=$(grep -v -e '^#' -e '^$' -e ' # .' "$excused"); then
    echo "mutants: $excused gives no reason for:" >&2
    echo "$unreasoned" >&2
    exit 1
fi

rm -rf "$found"
mkdir -p "$found"

# Runs cargo-mutants. CARGO_TARGET_DIR is unset, because each job builds in its own copy of the
# source tree, and jobs with a common build directory would wait for each other.
judge() {
    rc=0
    env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=1 QUORATE_WALK=short \
        cargo mutants --output "$found" --jobs "${JOBS:-2}" "$@" || rc=$?
    # Exit code 2: some faults were not noticed. 3: some tests ran into the time limit, which is
    # right for a fault that makes the planner hang.
    case $rc in 0 | 2 | 3) ;; *) exit "$rc" ;; esac
}
count() { wc -l <"$found/mutants.out/$1.txt"; }

judge "$@" --timeout 30 -- --test=plan
seeded=$(($(count caught) + $(count timeout) + $(count missed)))
if [ "$seeded" = 0 ]; then
    echo "mutants: no fault was seeded; check the arguments, and the paths in .cargo/mutants.toml" >&2
    exit 1
fi
hung=$(count timeout)
echo "mutants: the stories let $(count missed) of $seeded live; the walk judges those"
cp "$found/mutants.out/missed.txt" "$found/lived"
if [ -s "$found/lived" ]; then
    set --
    while read -r line; do
        set -- "$@" --re "^$(printf '%s' "$line" | sed 's/[][\.*^$()+?{}|]/\\&/g')\$"
    done <"$found/lived"
    judge "$@" --timeout 300 --cargo-arg=--config=.config/optimised.toml -- --test=walk
    hung=$((hung + $(count timeout)))
    cp "$found/mutants.out/missed.txt" "$found/lived"
fi
minutes=$((($(date +%s) - begun + 59) / 60))
echo "mutants: $seeded seeded, $(wc -l <"$found/lived") lived, $hung hung, in $minutes minutes"

sed -E 's/^([^:]+):[0-9]+:[0-9]+: /\1: /' "$found/lived" | sort -u >"$found/bare"
grep -v -e '^#' -e '^$' "$excused" | sed 's/ # .*//' | sort -u >"$found/excused" || true
comm -13 "$found/bare" "$found/excused" | sed 's/^/mutants: excused, and not among those: /'
lived=$(comm -23 "$found/bare" "$found/excused")
if [ -n "$lived" ]; then
    echo "mutants: lived, and not excused:" >&2
    echo "$lived" >&2
    exit 1
fi
echo "mutants: 0 missed but for $(wc -l <"$found/bare") excused"
