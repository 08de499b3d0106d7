# Checks for security advisories each day. Each week, also builds and tries the packages, and runs the
# parts of `make release-check` as parallel jobs.
#
# GitHub's runners have neither cgroup v1, which the testbed needs, nor the 24 GiB of memory for the
# deep walk. The repository's variable RELEASE_CHECK_RUNNER can name runners that have both.
name: scheduled
on:
  schedule:
  - cron: "17 2 * * 1-6"
  - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
    # This also installs cargo-deny.
    - run: make deny
    - run: cargo deny --workspace check advisories

  # All other jobs need this one, so they run only weekly or on request.
  parts:
    if: github.event.schedule != '17 2 * * 1-6'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
    - name: List the parts of the release check
      id: list
      env:
        OWN_RUNNER: ${{ vars.RELEASE_CHECK_RUNNER }}
      run: |
        parts=$(sh scripts/release-check.sh --list)
        if [ -z "$OWN_RUNNER" ]; then
          echo "::warning::deep-walk is left out, and the e2e runs on kind; see RELEASE_CHECK_RUNNER"
          parts=$(grep -vxE 'deep-walk|e2e-.*' <<<"$parts")
        fi
        echo "parts=$(jq --raw-input . <<<"$parts" | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  release-check:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.parts) }}
    runs-on: ${{ vars.RELEASE_CHECK_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 360
    env:
      PART: ${{ matrix.part }}
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        # The part `upgrade` builds former releases from the history.
        fetch-depth: 0
        persist-credentials: false
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version: stable
        cache: false
    - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
      with:
        node-version: 26
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with:
        python-version-file: .python-version
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with:
        init-shell: none
    # Only root can run the tests that need namespaces, mounts or packet filters.
    - name: Run the part
      run: sudo --set-home env "PATH=$PATH" CI=true CARGO_INCREMENTAL=0 QUORATE_ALLOWED_SKIPS=.github/allowed-skips.txt make release-check PARTS="$PART"
    # A runner of your own has to be able to clean its checkout for the next job.
    - name: Give the files back, and report skipped tests
      if: always()
      run: |
        sudo chown --recursive "$(id -u):$(id -g)" .
        find target/release-check -name '*.skips' -exec sort -u {} + | sed 's/^/::warning::Skipped: /'
    - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
      if: always()
      with:
        name: log-${{ matrix.part }}
        path: target/release-check

  e2e:
    needs: parts
    if: vars.RELEASE_CHECK_RUNNER == ''
    strategy:
      fail-fast: false
      matrix:
        engine: ["", etcd]
    uses: ./.github/workflows/e2e.yml
    with:
      engine: ${{ matrix.engine }}

  build:
    needs: parts
    uses: ./.github/workflows/build.yml
