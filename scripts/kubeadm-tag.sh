#!/bin/sh
# Prints the tag of the image for kubeadm, such as 3.7.3-quorate.0.6.0.
#
# kubeadm reads the tag as etcd's semantic version, and skips an upgrade to a lower one. So it begins
# with the version that the engine reports, and ends with Quorate's own.
set -eu
cd "$(dirname "$0")/.."
etcd=$(sed -n 's/^pub const EMBEDDED_VERSION: &str = "\(.*\)";/\1/p' crates/types/src/*.rs)
own=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
echo "${etcd:?is not in crates/types}-quorate.$own"
