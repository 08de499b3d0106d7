# Builds the package, the tarball and the images for each architecture, tries them on a machine of that
# architecture, and keeps them as the artifacts release-amd64 and release-arm64.
name: build
on:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

env:
  QUORATE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
        - {architecture: amd64, runner: ubuntu-24.04}
        - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
    - uses: actions/checkout@v4
      with:
        persist-credentials: false
    - uses: actions/setup-go@v5
      with:
        go-version: stable
        cache: false
    - name: Pack one binary as package, tarball and images
      run: |
        sh scripts/prepare.sh image
        binary=$(sh scripts/build-static.sh)
        BINARY=$binary sh scripts/make-package.sh
        sh scripts/make-image.sh --binary "$binary" --output "target/image/$ARCHITECTURE.tar"
        sh scripts/make-image.sh --binary "$binary" --kubeadm --tag etcd:dev --output "target/image/kubeadm-$ARCHITECTURE.tar"
        dpkg-query --show libc6-dev >"target/glibc-$ARCHITECTURE.txt"
    - name: Try the package and the images
      run: |
        sudo dpkg --install target/package/*.deb
        quorate --version
        docker load --input "target/image/$ARCHITECTURE.tar"
        docker run --rm --pull never quorate:dev --version
        docker load --input "target/image/kubeadm-$ARCHITECTURE.tar"
        docker run --rm --pull never etcd:dev --version
        docker run --rm --pull never --entrypoint etcdctl etcd:dev version
    # No other test runs on arm64.
    - name: Write to a cluster of the installed binary, and have it replace a member
      timeout-minutes: 5
      working-directory: ${{ runner.temp }}
      run: |
        quorate up >up.log 2>&1 &
        trap 'cat up.log' EXIT
        until endpoints=$(grep -som 1 'ETCDCTL_ENDPOINTS=http[^ ]*' up.log); do sleep 1; done
        quorate bench put --endpoints "${endpoints#*=}" --clients 10 --total 1000
        rm -r .quorate/local/local-1/data
        until grep -q 'promote .* of local-1' up.log && quorate status; do sleep 1; done
        quorate down --delete-data -y
    - uses: actions/upload-artifact@v4
      with:
        name: release-${{ matrix.architecture }}
        path: |
          target/package/*.deb
          target/package/*.tar.gz
          target/image/*.tar
          target/glibc-*.txt
        if-no-files-found: error
