#!/bin/sh
# Makes the images and runs the end-to-end tests of the operator, in the Kubernetes that
# scripts/with-kind.sh or scripts/e2e-testbed.sh has started.
#
# Arguments are passed to the tests. Without arguments, or with --skip as the first, all other tests run, and
# then the operator's calls in the API server's audit log are compared with its permissions. With --few-images as the first
# argument, there is no second image of this build, no S3 server, no cert-manager, and an upstream etcd only if a
# variable asks for it.
#
#     QUORATE_E2E_ARCHIVES         archives of images to use instead of making them, separated by colons
#     QUORATE_E2E_ENGINE=etcd      the clusters run an upstream etcd
#     QUORATE_E2E_ETCD_RELEASES    the versions of etcd for the test of its upgrade
#     QUORATE_E2E_THREADS          how many scenarios run at a time, if they disturb no other [1]
#     QUORATE_FORMER               the program of the last release, for the test of an upgrade from it
#     QUORATE_TOO_OLD              that of the release before it, for the test of the refusal
#
# scripts/make-test-images.sh and tests/e2e/main.rs list more variables.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
etcd_version=3.6.18

few_images=
if [ "${1:-}" = --few-images ]; then
    few_images=1
    shift
fi

sh scripts/prepare.sh build
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

# Has an image made, and names it to the tests: add_image VARIABLE IMAGE
add_image() {
    export "$1=$2"
    case " $images " in *" $2 "*) ;; *) images="$images $2" ;; esac
}

if [ -z "${QUORATE_E2E_ARCHIVES:-}" ]; then
    images="quorate:dev quorate-e2e-writer:dev"
    [ -n "$few_images" ] || add_image QUORATE_E2E_NEXT quorate:next
    [ -z "${QUORATE_FORMER:-}" ] || add_image QUORATE_E2E_FORMER quorate:former
    [ -z "${QUORATE_TOO_OLD:-}" ] || add_image QUORATE_E2E_TOO_OLD quorate:too-old
    [ -n "$few_images" ] || add_image QUORATE_E2E_S3 versitygw:e2e
    if [ -z "$few_images" ] || [ "${QUORATE_E2E_ENGINE:-}" = etcd ]; then
        add_image QUORATE_E2E_ETCD "etcd:$etcd_version"
    fi
    for release in ${QUORATE_E2E_ETCD_RELEASES:-}; do
        add_image "QUORATE_E2E_ETCD_$(echo "${release%.*}" | tr . _)" "etcd:$release"
    done
    # shellcheck disable=SC2086 # The variable is a list of arguments.
    sh scripts/make-test-images.sh "$work" $images >"$work/archives"
    QUORATE_E2E_ARCHIVES=$(paste -s -d : "$work/archives")
    export QUORATE_E2E_ARCHIVES
fi

# Only the testbed's API server can call a webhook on this machine.
if [ -z "$few_images" ] && [ -n "${QUORATE_E2E_TESTBED:-}" ] && [ -z "${QUORATE_E2E_CERT_MANAGER:-}" ]; then
    QUORATE_E2E_CERT_MANAGER=$(sh scripts/build-cert-manager.sh)
    export QUORATE_E2E_CERT_MANAGER
fi

e2e() { sh scripts/cargo-test.sh --test e2e -- --nocapture --test-threads="${QUORATE_E2E_THREADS:-1}" "$@"; }
e2e "$@"
if [ "${1:---skip}" = --skip ]; then e2e --ignored nothing_was_refused; fi
