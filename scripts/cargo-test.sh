#!/bin/sh
# Runs `cargo test`, but fails if no test is selected: cargo-test.sh CARGO-ARGUMENT... -- TEST-ARGUMENT...
#
# To cargo, a run without tests has passed, so a test that is renamed would silently drop out of the
# script that names it. nextest needs no such check.
set -eu

selected=$(cargo test --locked "$@" --list)
if ! echo "$selected" | grep -q ': test$'; then
    echo "error: no test is selected by: $*" >&2
    exit 1
fi

exec cargo test --locked "$@"
