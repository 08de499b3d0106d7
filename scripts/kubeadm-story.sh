#!/bin/sh
# Takes three control planes on kind through a bad day with the image for kubeadm (tests/kubeadm/story.py). It is
# skipped without kind.
#
#     KIND_IMAGE         the image of the nodes [kindest/node:v1.33.4]
#     KIND_NEXT_IMAGE    that of the next Kubernetes, whose programs the upgrade takes [kindest/node:v1.34.3]
#     KIND_KEEP=1        keep the cluster quorate-kubeadm, to inspect it
#
# scripts/make-test-images.sh lists the variables for Quorate's image.
set -eu
cd "$(dirname "$0")/.."
if ! command -v kind >/dev/null || ! command -v docker >/dev/null; then
    echo "the story with kubeadm: kind or docker is not installed" >>"${QUORATE_SKIPS:-/dev/stderr}"
    exit 0
fi
if sh scripts/kind-clusters.sh go | grep -qx quorate-kubeadm; then
    echo "kind: error: there is a cluster quorate-kubeadm already: kind delete cluster --name quorate-kubeadm" >&2
    exit 1
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
image=localhost/quorate/etcd:$(sh scripts/kubeadm-tag.sh)
archive=$(sh scripts/make-test-images.sh "$work" "$image")
python3 tests/kubeadm/story.py "$image" "$archive"
