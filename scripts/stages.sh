#!/bin/sh
# Makes targets one after the other, and prints how long each took: stages.sh TARGET...
# One that fails does not stop the others, so that one run shows all failures.
set -eu
result=0
for stage; do
    begun=$(date +%s) verdict=
    ${MAKE:-make} "$stage" || result=1 verdict=", FAILED"
    echo "stage $stage: $(($(date +%s) - begun)) s$verdict"
done
exit "$result"
