#!/bin/sh
# Fails if the build of deploy/Dockerfile would miss a file. It copies what .dockerignore lets through,
# and runs the steps before and after the compilation on that copy, so it needs no container engine.
set -eu
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"

die() {
    echo "context: error: $*" >&2
    exit 1
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
mkdir "$work/context" "$work/tools"

# Engines differ in how they match patterns below an excluded directory, and agree on plain paths.
if grep -vxE '#.*|\*|![A-Za-z0-9._/-]+|' .dockerignore >&2; then
    die ".dockerignore may only exclude everything with *, and then allow plain paths"
fi
sed -n 's/^!//p' .dockerignore | xargs cp -R --parents -t "$work/context"
dockerfile=$PWD/deploy/Dockerfile
cd "$work/context"

# Prints the paths that the COPY instructions on standard input take from the context.
sources() { awk '$1 == "COPY" && !/--from=/ { for (i = 2; i < NF; i++) if ($i !~ /^--/) print $i }'; }
# Prints the paths that the compiler reads because of `include_str!` and its like.
included() {
    grep -rzoE --include='*.rs' 'include(_str|_bytes)?!\(\s*"[^"]*"' src crates/*/src |
        tr '\n\0' ' \n' | sed 's|[^/]*\.rs:include[^"]*"||; s|"$||'
}
# Prints the paths of the scripts that the Dockerfile runs, also through other scripts.
scripts() { grep -hv '^ *#' "$dockerfile" scripts/* | grep -o 'scripts/[a-z-]*\.sh'; }

# No file names build.rs, so cargo would silently do without it.
for path in build.rs $(sources <"$dockerfile") $(included) $(scripts); do
    [ -e "$path" ] || die "the build reads $(realpath -m --relative-to=. "$path"); allow it in .dockerignore"
done

# The tools are installed before the whole context is copied.
sed '/^RUN /q' "$dockerfile" | sources | xargs cp -R --parents -t "$work/tools"
(cd "$work/tools" && sh scripts/prepare.sh image) ||
    die "scripts/prepare.sh fails with only the files that deploy/Dockerfile copies before it"

# Cargo builds nothing if a manifest names a missing test. `cargo fetch` checks that too, and
# `cargo metadata` does not.
cargo fetch --quiet --locked --target host-tuple ||
    die "cargo cannot read the workspace; allow what it misses in .dockerignore"
sh scripts/notices.sh >/dev/null || die "scripts/notices.sh fails; allow what it misses in .dockerignore"
