#!/bin/sh
# Makes targets one after the other, and prints how long each took: stages.sh TARGET...
set -eu
for stage; do
    begun=$(date +%s) result=0
    ${MAKE:-make} "$stage" || result=$?
    echo "stage $stage: $(($(date +%s) - begun)) s"
    [ "$result" = 0 ] || exit "$result"
done
