# Checks whether this machine can run a testbed, and installs its programs.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

# Prints why this machine cannot run a testbed, or nothing if it can.
obstacle() {
  local reason
  reason=$(missing_requirement)
  # Any release counts as an answer, so that a pinned one which is gone fails the installation.
  if [ -z "$reason" ] && ! is_built && ! conda_forge search kubernetes-server >/dev/null 2>&1; then
    reason="the testbed is not installed yet, and micromamba cannot get Kubernetes from conda-forge"
  fi
  [ -z "$reason" ] || echo "$reason"
}

missing_requirement() {
  if [ "$(id -u)" != 0 ]; then
    echo "the testbed needs root"
  elif ! unshare --mount --uts --ipc --net --pid --fork --mount-proc true 2>/dev/null; then
    echo "namespaces cannot be created"
  elif ! has_writable_cgroups; then
    echo "there are no writable cgroup v1 controllers"
  elif ! is_built && ! command -v micromamba >/dev/null; then
    echo "the testbed needs micromamba on the PATH to install Kubernetes"
  fi
}

# Creates and removes a cgroup, because a container can forbid that whatever the permissions say.
has_writable_cgroups() {
  local controller probe
  for controller in $cgroup_controllers; do
    [ -f "/sys/fs/cgroup/$controller/tasks" ] || return 1
    probe=$(mktemp -d "/sys/fs/cgroup/$controller/$name-probe.XXXXXX" 2>/dev/null) || return 1
    rmdir "$probe"
  done
}

# Fails if the machine cannot run a testbed, and installs the Debian packages that it lacks.
need() {
  local reason tool missing=()
  reason=$(missing_requirement)
  [ -z "$reason" ] || die "$reason; \`make e2e\` runs the tests on kind instead"
  for tool in containerd:containerd ctr:containerd runc:runc iptables:iptables ip:iproute2 \
    etcd:etcd-server openssl:openssl python3:python3 nsenter:util-linux pgrep:procps cc:gcc; do
    command -v "${tool%%:*}" >/dev/null || missing+=("${tool##*:}")
  done
  [ -f "$(cc -print-file-name=libc.a 2>/dev/null || true)" ] || missing+=(libc6-dev)
  [ -x /usr/lib/cni/bridge ] || missing+=(containernetworking-plugins)
  [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}"
}

# The lock is closed for apt-get, because a service that a package starts would keep it.
install_packages() {
  command -v apt-get >/dev/null || die "there is no apt-get; install what Debian calls: $*"
  sh "$here/../../scripts/install-debian.sh" "$@" >&2 9>&- || die "could not install: $*"
}

conda_forge() { micromamba "$@" --override-channels --channel conda-forge; }

# The checksum covers contents and no paths, so that all checkouts share one cache.
cache_checksum() { echo "${conda_packages[*]}" | cat - "$here/programs/pause.c" | sha256sum; }

is_built() { [ "$(cat "$cache/stamp" 2>/dev/null)" = "$(cache_checksum)" ]; }

# Installs everything that is not a Debian package, once.
binaries() {
  local program
  is_built && return
  say "installing from conda-forge: ${conda_packages[*]}"
  rm -rf --one-file-system "$cache"
  mkdir -p "$cache/bin"
  conda_forge create --quiet --yes --prefix "$cache/conda" "${conda_packages[@]}" >&2 9>&- ||
    die "could not install: ${conda_packages[*]}"
  # The links are relative, because a node sees the cache at another path.
  for program in kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet kubectl helm coredns; do
    ln -s "../conda/bin/$program" "$cache/bin/$program"
  done
  cc -Os -static -s -o "$cache/pause" "$here/programs/pause.c"
  sh "$here/../../scripts/make-image.sh" --tag "$pause_image" --output "$cache/pause.tar" \
    --file "$cache/pause:/pause" --entrypoint /pause >/dev/null
  cache_checksum >"$cache/stamp"
}
