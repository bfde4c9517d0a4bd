# Runs `make test` as a new user would. This workflow has never run on GitHub.
name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: test-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    env:
      CMAKE_PREFIX_PATH: ${{ github.workspace }}/build/toml
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu  # The CUDA build has several GB.
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Get toml++, which Ubuntu 22.04 lacks
        if: matrix.runner == 'ubuntu-22.04'
        uses: actions/checkout@v4
        with: {repository: marzer/tomlplusplus, ref: v3.4.0, path: build/toml, persist-credentials: false}
      - name: Allow user namespaces, for the tests of several hosts
        run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - run: make test
