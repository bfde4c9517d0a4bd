# Runs every test, also those that CI has no time for. This workflow has never run on GitHub.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
env:
  PIP_EXTRA_INDEX_URL: ${{ vars.TORCH_CPU_INDEX }}  # If unset, pip takes PyTorch's CUDA build of several GB.

jobs:
  quick:
    uses: ./.github/workflows/test.yml

  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Run CI's tests as root, which the schedulers need
        run: |
          sudo git config --system safe.directory "$PWD"
          sudo --preserve-env=PIP_EXTRA_INDEX_URL env PATH="$PATH" .ci/run test full

  nightly:
    runs-on: ubuntu-24.04
    container:
      image: debian:12  # The presets use its Clang 15 and its C++ library.
      options: --init --privileged  # Tests make network namespaces and start a kubelet.
    timeout-minutes: 360
    steps:
      - name: Install what the next steps need
        run: apt-get update && apt-get install -y git make && git config --system safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: make test-nightly
