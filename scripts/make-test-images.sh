#!/bin/sh
# Makes archives of the images that the end-to-end tests and scripts/kind-demo.sh run, and prints their
# paths, one a line: make-test-images.sh DIRECTORY IMAGE...
#
#     quorate:former            the program that QUORATE_FORMER names
#     quorate:too-old           the program that QUORATE_TOO_OLD names
#     quorate:TAG               Quorate, built from this source
#     localhost/quorate/etcd:TAG    the same for kubeadm
#     quorate-e2e-writer:TAG    the client that writes during the tests
#     versitygw:TAG             an S3 server
#     etcd:VERSION              an upstream etcd with etcdctl and etcdutl
#
# Quorate is linked dynamically and packed with the libraries of this machine. That shares the build
# of the tests, but it is not the image of a release.
#
#     QUORATE_E2E_PROFILE     the cargo profile; release for performance figures [dev]
#     QUORATE_E2E_STATIC=1    Quorate's images are made as for a release, by scripts/make-image.sh
set -eu
directory=$(realpath "$1")
shift
cd "$(dirname "$0")/.."
PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH:/usr/local/go/bin"

profile=${QUORATE_E2E_PROFILE:-dev}
# An empty value replaces the flags of .cargo/config.toml, which a release is built without.
[ "$profile" = dev ] || export RUSTFLAGS="${RUSTFLAGS:-}"
cargo build --locked --bins --examples --profile "$profile" >&2
[ "$profile" != dev ] || profile=debug
built=${CARGO_TARGET_DIR:-target}/$profile

# Packs $image as $archive: pack PROGRAM PATH_IN_IMAGE LINKED_PROGRAM [MORE_ARGUMENTS...]. The image
# gets the libraries of LINKED_PROGRAM.
pack() {
    program=$1 path=$2 linked=$3
    shift 3
    # Symbols are half of a debug build, which each node has to hash and unpack.
    strip -o "$directory/program" "$program"
    sh scripts/make-image.sh --tag "$image" --output "$archive" --libraries-of "$linked" \
        --file "$directory/program:$path" --entrypoint "$path" "$@" >&2
    rm "$directory/program"
}

for image; do
    archive=$directory/$(echo "$image" | tr ':/' '--').tar
    case $image in
    quorate:former) pack "$QUORATE_FORMER" /quorate "$QUORATE_FORMER" ;;
    quorate:too-old) pack "$QUORATE_TOO_OLD" /quorate "$QUORATE_TOO_OLD" ;;
    quorate:*)
        if [ -n "${QUORATE_E2E_STATIC:-}" ]; then
            sh scripts/make-image.sh --tag "$image" --output "$archive" >&2
        else
            pack "$built/quorate" /quorate "$built/quorate"
        fi
        ;;
    localhost/quorate/etcd:*)
        if [ -n "${QUORATE_E2E_STATIC:-}" ]; then
            sh scripts/make-image.sh --kubeadm --tag "$image" --output "$archive" >&2
        else
            pack "$built/quorate" /quorate "$built/quorate" --kubeadm
        fi
        ;;
    quorate-e2e-writer:*)
        writer=$built/examples/quorate-e2e-writer
        pack "$writer" /quorate-e2e-writer "$writer"
        ;;
    versitygw:*)
        server=$(sh scripts/build-versitygw.sh)
        pack "$server" /versitygw "$server"
        ;;
    etcd:*)
        # At each start `quorate` is copied into the container, and a dynamic one needs its libraries.
        etcd=$(sh scripts/build-etcd.sh "${image#etcd:}")
        pack "$etcd/etcd" /usr/local/bin/etcd "$built/quorate" \
            --file "$etcd/etcdctl:/usr/local/bin/etcdctl" --file "$etcd/etcdutl:/usr/local/bin/etcdutl"
        ;;
    *)
        echo "error: there is no recipe for the image $image" >&2
        exit 2
        ;;
    esac
    echo "$archive"
done
