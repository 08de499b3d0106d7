#!/bin/sh
# Runs the tests in tests/monitoring/: the alerts, the dashboard and the live page, with a real
# Prometheus and a real browser. Arguments are passed to pytest.
#
#     QUORATE     the program to test [a build of this tree]
set -eu
[ -z "${QUORATE:-}" ] || QUORATE=$(realpath -e "$QUORATE")
cd "$(dirname "$0")/.."
# Debian has no helm, which the tests of the chart need, but the testbed installs one.
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH:${TESTBED_HOME:-/var/lib/quorate-testbed}/cache/bin"

if [ -z "${QUORATE:-}" ]; then
    # With the examples, cargo chooses the same features as for the tests, and reuses their build.
    cargo build --locked --bins --examples
    QUORATE=$(realpath -e "${CARGO_TARGET_DIR:-target}/debug/quorate")
fi
export QUORATE
cd tests/monitoring
# Another Python on the PATH would not find Debian's packages.
exec /usr/bin/python3 -B -m pytest "$@"
