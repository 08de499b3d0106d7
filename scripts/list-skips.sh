#!/bin/sh
# Runs a command, and then lists the tests that it has skipped. They write their names and reasons
# into the file that QUORATE_SKIPS names.
#
# If QUORATE_ALLOWED_SKIPS names a file of patterns, any skip that matches none of them is a failure.
set -eu
# An enclosing run prints the list.
[ -z "${QUORATE_SKIPS:-}" ] || exec "$@"

QUORATE_SKIPS=$(mktemp)
export QUORATE_SKIPS
trap 'rm -f "$QUORATE_SKIPS"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
result=0
"$@" || result=$?
if [ -s "$QUORATE_SKIPS" ]; then
    echo "Skipped on this machine:"
    sort -u "$QUORATE_SKIPS" | sed 's/^/  /'
    if [ -n "${QUORATE_ALLOWED_SKIPS:-}" ]; then
        # grep's status is 1 if all are allowed, and 2 if it cannot read the list.
        status=0
        others=$(sort -u "$QUORATE_SKIPS" | grep -vEf "$QUORATE_ALLOWED_SKIPS") || status=$?
        if [ "$status" != 1 ]; then
            printf 'error: provide what these tests need, or allow them in %s:\n%s\n' "$QUORATE_ALLOWED_SKIPS" "$others" >&2
            result=1
        fi
    fi
elif [ "$result" = 0 ]; then
    echo "No test was skipped."
fi
exit "$result"
