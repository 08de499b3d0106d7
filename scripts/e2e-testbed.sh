#!/bin/sh
# Runs the end-to-end tests of the operator on the testbed, a Kubernetes control plane on this
# machine.
#
# Starts the testbed, builds Quorate, makes the images, loads them and runs the tests. Afterwards
# stops the testbed or, if it was already running, removes the operator and the namespaces of the
# tests. Arguments are passed to the tests. Without arguments all tests run, and then the operator's
# calls in the API server's audit log are compared with its permissions.
#
# With --if-possible as the first argument, no S3 server is built, and the tests are skipped if this
# machine cannot run a testbed. A testbed that fails to build or to start is always an error.
#
#     TESTBED                 the directory with `testbed` and `make-image` [tests/testbed]
#     QUORATE_SKIPS           a file to which a skip is appended, as one line
#     QUORATE_E2E_ARCHIVES    archives of images to use instead of building them, separated by colons
#     QUORATE_E2E_ENGINE      etcd: the clusters run the upstream etcd of the testbed
#     QUORATE_E2E_PROFILE     the cargo profile; release for performance figures [dev]
#     QUORATE_E2E_THREADS     how many scenarios run at a time, if they disturb no other [1]
#     QUORATE_FORMER          the program of the last release, for the test of an upgrade from it
#     QUORATE_E2E_KEEP=1      keep the testbed, the operator and the namespaces, to inspect them
#
# The images contain a dynamically linked build of this machine with its libraries. They are quick
# to make, but they are not the images of a release.
set -eu
cd "$(dirname "$0")/.."
# The S3 server is built with Go, whose directory is often not on the PATH.
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH:/usr/local/go/bin"
TESTBED=${TESTBED:-tests/testbed}
home=${TESTBED_HOME:-/var/lib/quorate-testbed}

die() {
    echo "e2e: error: $*" >&2
    exit 1
}

# Creates and removes a cgroup, because a container can forbid that whatever the permissions say.
has_writable_cgroups() {
    for controller in blkio cpu cpuacct cpuset devices freezer memory pids systemd; do
        [ -f "/sys/fs/cgroup/$controller/tasks" ] || return 1
        probe=$(mktemp -d "/sys/fs/cgroup/$controller/quorate-probe.XXXXXX" 2>/dev/null) || return 1
        rmdir "$probe"
    done
}

# Succeeds if Go's module proxy cannot be resolved (curl's codes 5 and 6), cannot be connected to (7)
# or does not answer (28). Any other error is left for the build to report.
is_offline() {
    proxies=$(go env GOPROXY 2>/dev/null) || proxies=${GOPROXY:-https://proxy.golang.org}
    case $proxies in http://* | https://*) ;; *) return 1 ;; esac
    code=0
    curl --silent --head --max-time 20 "${proxies%%[,|]*}" >/dev/null 2>&1 || code=$?
    case $code in 5 | 6 | 7 | 28) ;; *) return 1 ;; esac
}

# Prints why this machine cannot run a testbed, or nothing if it can.
find_obstacle() {
    if [ "$(id -u)" != 0 ]; then
        echo "the testbed needs root"
    elif ! unshare --mount --uts --ipc --net --pid --fork --mount-proc true 2>/dev/null; then
        echo "namespaces cannot be created"
    elif ! has_writable_cgroups; then
        echo "there are no writable cgroup v1 controllers"
    elif ! "$TESTBED/testbed" is-built && is_offline; then
        echo "the testbed is not built yet, and the internet cannot be reached"
    fi
}

if_possible=
if [ "${1:-}" = --if-possible ]; then
    if_possible=1
    shift
fi
[ -x "$TESTBED/testbed" ] || die "there is no testbed in $TESTBED; TESTBED names its folder"
TESTBED=$(cd "$TESTBED" && pwd)

obstacle=$(find_obstacle)
if [ -n "$obstacle" ]; then
    [ -n "$if_possible" ] || die "$obstacle"
    skip="e2e on the testbed${1:+ ($*)}: $obstacle"
    echo "SKIPPED $skip"
    [ -z "${QUORATE_SKIPS:-}" ] || echo "$skip" >>"$QUORATE_SKIPS"
    exit 0
fi

# KUBECONFIG is set before the trap, so that the cleanup can never reach another cluster.
exports=$("$TESTBED/testbed" env)
eval "$exports"
status=$("$TESTBED/testbed" status)
already_running=$(echo "$status" | awk '$2 ~ /^(running|frozen)/')

work=$(mktemp -d)
cleanup() {
    rm -rf "$work"
    [ -z "${QUORATE_E2E_KEEP:-}" ] || return 0
    if [ -z "$already_running" ]; then
        "$TESTBED/testbed" down || die "the testbed could not be stopped"
        return 0
    fi
    # The clusters are deleted first, while the operator still runs, because it may have to remove
    # its finalizer from them.
    for namespace in $(kubectl get namespaces -l quorate.dev/e2e -o name); do
        kubectl -n "${namespace#namespace/}" delete etcdclusters --all --timeout=30s >/dev/null 2>&1 || true
    done
    kubectl delete namespaces -l quorate.dev/e2e --timeout=60s >/dev/null 2>&1 || true
    kubectl delete --ignore-not-found -f deploy/operator.yaml --timeout=60s >/dev/null 2>&1 || true
}
trap cleanup EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

# The audit log contains the operator's calls only, and the tests read it. The admission plugin
# makes the API server check a permission that many clusters check but a default one does not.
audit=$home/audit
mkdir -p "$audit"
cat >"$audit/policy.yaml" <<'POLICY'
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  users: ["system:serviceaccount:quorate-system:quorate-operator"]
- level: None
POLICY
# By default the log is rotated at 100 MB, which a whole run exceeds.
TESTBED_APISERVER_FLAGS="--audit-policy-file=$audit/policy.yaml --audit-log-path=$audit/log \
--audit-log-maxsize=10000 --enable-admission-plugins=OwnerReferencesPermissionEnforcement"
export TESTBED_APISERVER_FLAGS
if [ -n "$already_running" ] && ! pgrep -f -- "[-]-audit-log-path=$audit/log" >/dev/null; then
    # An API server that runs already was started without these flags, so it is stopped first.
    "$TESTBED/testbed" control stop kube-apiserver >/dev/null 2>&1 || true
fi
# A node that starts imports all archives that were ever loaded, which can put an earlier build under
# the tag of this one.
rm -f "$home"/run/images/*.tar
if ! "$TESTBED/testbed" up >/dev/null; then
    # The logs are shown now, because stopping the testbed deletes them.
    tail -n 10 "$home"/run/log/*.log "$home"/run/nodes/*/var/log/*.log >&2 2>/dev/null || true
    die "the testbed failed to build or to start; QUORATE_E2E_KEEP=1 keeps its logs"
fi
: >"$audit/log"
QUORATE_E2E_AUDIT=$audit/log
export QUORATE_E2E_AUDIT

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
    if [ -z "$if_possible" ]; then
        pack "$(sh scripts/build-versitygw.sh)" versitygw:e2e
        QUORATE_E2E_S3=versitygw:e2e
        export QUORATE_E2E_S3
    fi
    # The image of an etcd is made from the etcd of the testbed.
    etcd=$home/cache/bin/etcd
    if [ -x "$etcd" ]; then
        # At each start the `quorate` binary is copied into the container, and it needs the
        # libraries that it is linked to.
        for library in $(ldd "$built/quorate" | grep -o '/[^ ]*'); do
            libraries="${libraries:-} --file $(readlink -f "$library"):$library"
        done
        # Restores and moves need a build of its own. The testbed's has no tools, and lacks the metrics
        # of gRPC because it is linked with Kubernetes.
        if [ -z "$if_possible" ] || [ "${QUORATE_E2E_ENGINE:-}" = etcd ]; then
            tools=$(sh scripts/build-etcd.sh "$("$etcd" --version | sed -n 's/^etcd Version: //p')")
            etcd=$tools/etcd
            tool_files="--file $tools/etcdutl:/usr/local/bin/etcdutl --file $tools/etcdctl:/usr/local/bin/etcdctl"
        fi
        # shellcheck disable=SC2086 # The variables are lists of arguments.
        "$TESTBED/make-image" --tag etcd:e2e --output "$work/etcd.tar" ${libraries:-} ${tool_files:-} \
            --file "$(readlink -f "$etcd"):/usr/local/bin/etcd" --entrypoint /usr/local/bin/etcd >/dev/null
        QUORATE_E2E_ARCHIVES=$QUORATE_E2E_ARCHIVES:$work/etcd.tar
        QUORATE_E2E_ETCD=etcd:e2e
        export QUORATE_E2E_ETCD
        # `make upgrade` names the releases between which the operator upgrades etcd.
        for release in ${QUORATE_E2E_ETCD_RELEASES:-}; do
            # shellcheck disable=SC2086 # The variable is a list of arguments.
            "$TESTBED/make-image" --tag "etcd:$release" --output "$work/etcd-$release.tar" ${libraries:-} \
                --file "$(sh scripts/build-etcd.sh "$release")/etcd:/usr/local/bin/etcd" \
                --entrypoint /usr/local/bin/etcd >/dev/null
            QUORATE_E2E_ARCHIVES=$QUORATE_E2E_ARCHIVES:$work/etcd-$release.tar
            export "QUORATE_E2E_ETCD_$(echo "${release%.*}" | tr . _)=etcd:$release"
        done
    fi
fi
QUORATE_E2E_LOAD="$TESTBED/testbed load-image"
QUORATE_E2E_TESTBED=$TESTBED/testbed
export QUORATE_E2E_ARCHIVES QUORATE_E2E_LOAD QUORATE_E2E_TESTBED
e2e() { cargo test --locked --test e2e -- --nocapture --test-threads="${QUORATE_E2E_THREADS:-1}" "$@"; }
e2e "$@"
if [ $# = 0 ]; then e2e --ignored nothing_was_refused; fi
