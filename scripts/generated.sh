#!/bin/sh
# Updates the files that are generated from crds/: the chart's copy of the CRD and
# deploy/operator.yaml. With --check it writes nothing, and fails if one of them is outdated. (Tests
# check that crds/ itself and docs/crd.md match the Rust types.)
set -eu
cd "$(dirname "$0")/.."

crd=etcdclusters.quorate.dev.yaml
if [ "${1:-}" = --check ]; then
    failed=
    cmp -s "crds/$crd" "charts/quorate/files/$crd" || {
        echo "charts/quorate/files/$crd is not crds/$crd; say: make generate" >&2
        failed=yes
    }
    sh scripts/generate-deploy.sh --check || failed=yes
    [ -z "$failed" ]
else
    cat "crds/$crd" >"charts/quorate/files/$crd"
    sh scripts/generate-deploy.sh
fi
