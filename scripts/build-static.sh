#!/bin/sh
# Builds the binary of the image and the packages, and prints its path: build-static.sh [--example NAME]
#
# It has the same libraries as that of `cargo build --release`. Only the last step differs, which
# links glibc statically.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
# An empty value replaces the flags of .cargo/config.toml, which only the tests need.
export PATH RUSTFLAGS="${RUSTFLAGS:-}"
# The binary holds no date. A change of this variable, which the packages need, would still compile the C
# libraries again, and all that depends on them.
unset SOURCE_DATE_EPOCH

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
if [ "${1:-}" = --example ]; then built=examples/$2; else built=quorate && set -- --bin quorate; fi

# An older glibc would load its resolver from files that the image does not have.
printf 'glibc 2.34\n%s\n' "$(getconf GNU_LIBC_VERSION)" | sort -V -C || {
    echo "error: a static binary needs glibc 2.34 or newer; build it on Debian 12 or later" >&2
    exit 1
}
sh scripts/prepare.sh image >&2
cargo rustc --release --locked -p quorate "$@" -- -C target-feature=+crt-static >&2
install -D "$target/release/$built" "$target/static/with-symbols/$2"
# Symbols would double the size of the binary. A backtrace without them still contains the addresses.
strip -o "$target/static/$2" "$target/release/$built"
echo "$target/static/$2"
