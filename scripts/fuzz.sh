#!/bin/sh
# Runs fuzz targets one after the other, each for the given time, and fails if one of them finds an
# error: sh scripts/fuzz.sh SECONDS [TARGET...]. Without a target it runs all that are in fuzz/.
#
# A run begins with the inputs in fuzz/corpus/TARGET, where earlier runs stored theirs and which git
# ignores, and in fuzz/seeds/TARGET, which is tracked. fuzz/README.md says what to do with an error
# that was found.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
export PATH

seconds=$1
shift
all=$(basename -s .rs fuzz/fuzz_targets/*.rs | paste -sd ' ')
# shellcheck disable=SC2086 # names, one a word
[ $# -gt 0 ] || set -- $all
for target; do
    [ -f "fuzz/fuzz_targets/$target.rs" ] || {
        echo "fuzz: there is no target $target; there are: $all" >&2
        exit 2
    }
done

# libFuzzer is guided by these counters of LLVM. The code has no unsafe parts, so no sanitizer is
# needed, and the targets themselves limit the size of an allocation.
RUSTFLAGS=-Cpasses=sancov-module
for option in level=4 inline-8bit-counters pc-table trace-compares; do
    RUSTFLAGS="$RUSTFLAGS -Cllvm-args=-sanitizer-coverage-$option"
done
export RUSTFLAGS
# If the platform is named, build scripts and macros do not get the flags, with which they cannot be linked.
host=$(rustc --print host-tuple)
programs=${CARGO_TARGET_DIR:-target}/$host/fuzz/examples

log=$(mktemp)
trap 'rm -f "$log"' EXIT
found=
for target; do
    cargo build --locked --package quorate-fuzz --features libfuzzer --profile fuzz --target "$host" --example "$target"
    mkdir -p "fuzz/corpus/$target" "fuzz/artifacts/$target"
    echo "fuzz: $target for $seconds seconds"
    if "$programs/$target" "fuzz/corpus/$target" "fuzz/seeds/$target" -artifact_prefix="fuzz/artifacts/$target/" \
        -max_total_time="$seconds" -max_len=16384 -timeout=20 -rss_limit_mb=2048 >"$log" 2>&1; then
        coverage=$(sed -n 's/.* \(cov: [0-9]*\) .*/\1/p' "$log" | tail -n 1)
        echo "fuzz: $target: $(grep '^Done ' "$log"), $coverage"
        continue
    fi
    found="$found $target"
    tail -n 60 "$log" >&2
    input=$(sed -n 's|.*Test unit written to .*\(fuzz/artifacts/.*\)|\1|p' "$log" | tail -n 1)
    if [ -n "$input" ]; then
        echo "fuzz: $target: the input is $PWD/$input; to repeat it:" >&2
        echo "    $programs/$target $PWD/$input" >&2
    else
        echo "fuzz: $target did not run to its end, and left no input" >&2
    fi
done
[ -z "$found" ] || {
    echo "fuzz: something was found by:$found" >&2
    exit 1
}
