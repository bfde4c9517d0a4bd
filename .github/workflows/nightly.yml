# Runs every test, also those with the marker `nightly`. This workflow has never run on GitHub.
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
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - name: Run all tests as root, which the schedulers need, and start each script in a new Python
        run: |
          sudo git config --system safe.directory "$PWD"
          sudo --preserve-env=CI,PIP_EXTRA_INDEX_URL env PATH="$PATH" COLD=1 make test-full
      - run: sudo python3 tools/check_purity.py build/release
      - run: sudo env SEEDS_SCALE=2 .ci/run seeds

  asan:  # All modules, and not only those of .ci/run.
    runs-on: ubuntu-24.04
    container:
      image: debian:12  # The presets use its Clang 15 and its C++ library.
      options: --init
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: tools/setup clang
      - run: cmake --preset asan && cmake --build --preset asan --target unit_tests
      - run: ctest --preset asan
