#!/bin/sh
# Builds a static release binary for this machine's architecture, and prints its path.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
export PATH

triple=$(uname -m | sed 's/^arm64$/aarch64/')-unknown-linux-musl
sh scripts/prepare.sh image >&2
# Symbols would double the size of the binary. A backtrace without them still contains the
# addresses. A single unit of code generation cannot use several cores, but makes the code smaller,
# which is most of an agent's memory.
RUSTFLAGS='' cargo build --release --locked --bin quorate --target "$triple" \
    --config 'profile.release.package.quorate.strip="symbols"' \
    --config profile.release.package.quorate.codegen-units=1 >&2
echo "${CARGO_TARGET_DIR:-target}/$triple/release/quorate"
