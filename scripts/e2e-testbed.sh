#!/bin/sh
# Runs the end-to-end tests of the operator on the testbed, a Kubernetes control plane on this
# machine.
#
# Starts the testbed and leaves it running. Builds Quorate, makes the images, loads them and runs
# the tests. Afterwards removes the operator and the namespaces of the tests. Arguments are passed
# to the tests. Without arguments all tests run, and then the operator's calls in the API server's
# audit log are compared with its permissions. With --if-there as the first argument, the script
# only prints a message if this machine has no testbed or if it does not start.
#
#     TESTBED                 the directory with `testbed` and `make-image`: ../shared/testbed
#     QUORATE_E2E_ARCHIVES    archives of images to use instead of building them, separated by colons
#     QUORATE_E2E_ENGINE      etcd: the clusters run the upstream etcd of the testbed
#     QUORATE_E2E_PROFILE     the cargo profile; release for performance figures [dev]
#     QUORATE_FORMER          the program of the last release, for the test of an upgrade from it
#     QUORATE_E2E_KEEP=1      keep the operator and the namespaces, to inspect them
#
# The images contain a dynamically linked build of this machine with its libraries. They are quick
# to make, but they are not the images of a release.
set -eu
cd "$(dirname "$0")/.."
# The testbed needs Go, whose directory is often not on the PATH.
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH:/usr/local/go/bin"
TESTBED=${TESTBED:-../shared/testbed}

die() {
    echo "e2e: error: $*" >&2
    exit 1
}
missing() {
    [ -z "$if_there" ] || { echo "e2e: SKIPPED: $*"; exit 0; }
    die "$*"
}
if_there=
if [ "${1:-}" = --if-there ]; then
    if_there=1
    shift
fi
[ -x "$TESTBED/testbed" ] || missing "there is no testbed in $TESTBED; TESTBED names its folder"
TESTBED=$(cd "$TESTBED" && pwd)

# The audit log contains the operator's calls only, and the tests read it. The admission plugin
# makes the API server check a permission that many clusters check but a default one does not.
audit=${TESTBED_HOME:-/var/lib/quorate-testbed}/audit
mkdir -p "$audit" || missing "cannot write below ${audit%/*}"
cat >"$audit/policy.yaml" <<'POLICY'
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  users: ["system:serviceaccount:quorate-system:quorate-operator"]
- level: None
POLICY
TESTBED_APISERVER_FLAGS="--audit-policy-file=$audit/policy.yaml --audit-log-path=$audit/log \
--enable-admission-plugins=OwnerReferencesPermissionEnforcement"
export TESTBED_APISERVER_FLAGS
if ! pgrep -f -- "[-]-audit-log-path=$audit/log" >/dev/null; then
    # An API server that runs already was started without these flags, so it is stopped first.
    "$TESTBED/testbed" control stop kube-apiserver >/dev/null 2>&1 || true
fi
# A node that starts imports all archives that were ever loaded, which can put an earlier build under
# the tag of this one.
rm -f "${audit%/*}"/run/images/*.tar
"$TESTBED/testbed" up >/dev/null || missing "the testbed does not come up"
: >"$audit/log"
QUORATE_E2E_AUDIT=$audit/log
export QUORATE_E2E_AUDIT
eval "$("$TESTBED/testbed" env)"
export KUBECONFIG PATH

work=$(mktemp -d)
cleanup() {
    rm -rf "$work"
    [ -z "${QUORATE_E2E_KEEP:-}" ] || return 0
    # The clusters are deleted first, while the operator still runs, because it may have to remove
    # its finalizer from them.
    for namespace in $(kubectl get namespaces -l quorate.dev/e2e -o name); do
        kubectl -n "${namespace#namespace/}" delete etcdclusters --all --timeout=30s >/dev/null 2>&1 || true
    done
    kubectl delete namespaces -l quorate.dev/e2e --timeout=60s >/dev/null 2>&1 || true
    kubectl delete --ignore-not-found -f deploy/operator.yaml --timeout=60s >/dev/null 2>&1 || true
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Makes an archive of an image with a binary and the libraries that it is linked to: pack BINARY TAG
# [MORE_ARGUMENTS...]
pack() {
    binary=$1 tag=$2
    shift 2
    cp "$binary" "$work/binary"
    strip --strip-debug "$work/binary"
    for library in $(ldd "$binary" | grep -o '/[^ ]*'); do
        set -- "$@" --file "$(readlink -f "$library"):$library"
    done
    name=/$(basename "$binary")
    archive=$work/$(echo "$tag" | tr ':/' '--').tar
    "$TESTBED/make-image" --tag "$tag" --output "$archive" --file "$work/binary:$name" \
        --entrypoint "$name" "$@" >/dev/null
    QUORATE_E2E_ARCHIVES=${QUORATE_E2E_ARCHIVES:+$QUORATE_E2E_ARCHIVES:}$archive
}

if [ -z "${QUORATE_E2E_ARCHIVES:-}" ]; then
    profile=${QUORATE_E2E_PROFILE:-dev}
    cargo build --locked --bins --examples --profile "$profile"
    [ "$profile" != dev ] || profile=debug
    built=${CARGO_TARGET_DIR:-target}/$profile
    pack "$built/quorate" quorate:dev
    pack "$built/quorate" quorate:next
    pack "$built/examples/quorate-e2e-writer" quorate-e2e-writer:dev
    if [ -n "${QUORATE_FORMER:-}" ]; then
        cp "$QUORATE_FORMER" "$work/quorate"
        pack "$work/quorate" quorate:former
        QUORATE_E2E_FORMER=quorate:former
        export QUORATE_E2E_FORMER
    fi
    if [ -z "$if_there" ]; then
        pack "$(sh scripts/build-versitygw.sh)" versitygw:e2e
        QUORATE_E2E_S3=versitygw:e2e
        export QUORATE_E2E_S3
    fi
    # The image of an etcd is made from the etcd of the testbed.
    etcd=${TESTBED_HOME:-/var/lib/quorate-testbed}/cache/bin/etcd
    if [ -x "$etcd" ]; then
        # At each start the `quorate` binary is copied into the container, and it needs the
        # libraries that it is linked to.
        for library in $(ldd "$built/quorate" | grep -o '/[^ ]*'); do
            libraries="${libraries:-} --file $(readlink -f "$library"):$library"
        done
        # A restore needs the etcdutl of the same version, which the testbed does not have.
        if [ "${QUORATE_E2E_ENGINE:-}" = etcd ]; then
            tools=$(sh scripts/build-etcd.sh "$("$etcd" --version | sed -n 's/^etcd Version: //p')")
            etcdutl="--file $tools/etcdutl:/usr/local/bin/etcdutl"
        fi
        "$TESTBED/make-image" --tag etcd:e2e --output "$work/etcd.tar" ${libraries:-} ${etcdutl:-} \
            --file "$(readlink -f "$etcd"):/usr/local/bin/etcd" --entrypoint /usr/local/bin/etcd >/dev/null
        QUORATE_E2E_ARCHIVES=$QUORATE_E2E_ARCHIVES:$work/etcd.tar
        QUORATE_E2E_ETCD=etcd:e2e
        export QUORATE_E2E_ETCD
    fi
fi
QUORATE_E2E_LOAD="$TESTBED/testbed load-image"
QUORATE_E2E_TESTBED=$TESTBED/testbed
export QUORATE_E2E_ARCHIVES QUORATE_E2E_LOAD QUORATE_E2E_TESTBED
e2e() { cargo test --locked --test e2e -- --nocapture --test-threads=1 "$@"; }
e2e "$@"
if [ $# = 0 ]; then e2e --ignored nothing_was_refused; fi
