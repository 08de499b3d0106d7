#!/bin/sh
# Builds a static release binary for this machine's architecture, and prints its path.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
export PATH

triple=$(uname -m | sed 's/^arm64$/aarch64/')-unknown-linux-musl
sh scripts/prepare.sh image >&2
# Symbols would double the size of the binary. A backtrace without them still contains the
# addresses.
RUSTFLAGS='' CARGO_PROFILE_RELEASE_STRIP=symbols \
    cargo build --release --locked --bin quorate --target "$triple" >&2
echo "${CARGO_TARGET_DIR:-target}/$triple/release/quorate"
