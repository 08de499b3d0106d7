#!/bin/sh
# Runs two commands at the same time: beside.sh BACKGROUND COMMAND [ARGUMENT...]
#
# BACKGROUND runs at the lowest priority, so that it only uses processor time that COMMAND leaves
# over. Its output is printed at the end. The script fails once both have ended, if either has failed.
set -eu
log=$(mktemp)
quietly=$1
shift
# Neither make nor cargo passes a signal on to all that it has started. `timeout` does, with a process
# group. `setsid` would also give the command its own share of the processors, whatever its priority.
# shellcheck disable=SC2086 # the words of $quietly are its arguments
timeout 0 nice -n 19 $quietly >"$log" 2>&1 </dev/null &
pid=$!
trap 'kill "$pid" 2>/dev/null || true; wait "$pid" 2>/dev/null || true; rm -f "$log"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
result=0
"$@" || result=$?
wait "$pid" || result=$?
cat "$log"
exit "$result"
