# Runs the two commands as a new user would, the linters and the sanitizers. This workflow has never run on GitHub.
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
env:
  PIP_EXTRA_INDEX_URL: ${{ vars.TORCH_CPU_INDEX }}  # If unset, pip takes PyTorch's CUDA build of several GB.

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Allow user namespaces, for the tests of several hosts
        run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - run: make demo
      - run: make test

  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false, fetch-depth: 0}  # The history says which files are new.
      - run: make lint

  tidy:
    runs-on: ubuntu-24.04
    container:
      image: debian:12  # The presets use its Clang 15 and its C++ library.
      options: --init
    timeout-minutes: 45
    steps:
      - name: Install Git, without which the checkout has no history
        run: apt-get update && apt-get install -y git && git config --system safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with: {persist-credentials: false, fetch-depth: 0}
      - run: .ci/run tidy

  sanitizers:
    strategy:
      fail-fast: false
      matrix:
        stage: [asan, tsan]
    runs-on: ubuntu-24.04
    container:
      image: debian:12  # The presets use its Clang 15 and its C++ library.
      options: --init
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: .ci/run ${{ matrix.stage }}
