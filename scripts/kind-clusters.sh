#!/bin/sh
# Checks that kind can be used, and prints the names of its clusters: kind-clusters.sh [TOOL...]
#
# The arguments are further programs that have to be on the PATH. Callers run this first, because what
# is missing should be known before a build of many minutes.
set -eu
PATH="$PATH:/usr/local/go/bin"

die() {
    echo "kind: error: $*" >&2
    exit 1
}

missing=
for tool in kind "$@"; do
    command -v "$tool" >/dev/null 2>&1 && continue
    case $tool in
    kind) from=https://kind.sigs.k8s.io/docs/user/quick-start/#installation ;;
    kubectl) from=https://kubernetes.io/docs/tasks/tools/ ;;
    helm) from=https://helm.sh/docs/intro/install/ ;;
    go) from=https://go.dev/doc/install ;;
    esac
    missing=$(printf '%s\n    %-8s %s' "$missing" "$tool" "$from")
done
[ -z "$missing" ] || die "install these programs, and put them on the PATH:$missing"

# Without --foreground, Ctrl-C would not reach kind.
result=0
printed=$(timeout --foreground 30 kind get clusters 2>&1) || result=$?
[ "$result" != 124 ] || die "the container engine has not answered for 30 s; \`docker info\` shows its state"
if [ "$result" != 0 ]; then
    echo "$printed" >&2
    die "kind cannot use a container engine; start Docker or Podman, and check it with \`docker info\`"
fi
echo "$printed"

# All nodes share this limit, and with cgroup v2 each container in them takes an instance. It is only a
# warning, because the engine may run on another kernel. A caller that names no tool only deletes.
instances=$(cat /proc/sys/fs/inotify/max_user_instances 2>/dev/null) || instances=
if [ $# -gt 0 ] && [ "${instances:-512}" -lt 512 ]; then
    echo "kind: warning: with $instances inotify instances, nodes and pods may fail with \"too many open files\"." \
        "To raise the limit: sudo sysctl fs.inotify.max_user_instances=512" >&2
fi
