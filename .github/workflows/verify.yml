# Runs `make verify`. The runners have only cgroup v2, so the smoke test on the testbed is skipped
# here, and e2e.yml tests the operator.
name: verify
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

concurrency:
  group: verify-${{ github.ref }}
  cancel-in-progress: true

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
    - uses: actions/checkout@v4
      with:
        persist-credentials: false
    # Only root can run the tests that need namespaces, mounts or packet filters.
    - run: sudo --set-home env CI=true CARGO_INCREMENTAL=0 QUORATE_ALLOWED_SKIPS=.github/allowed-skips.txt make verify
