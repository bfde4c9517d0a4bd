# Builds and checks the files of a release. For a release on GitHub, it then publishes them on PyPI.
# This workflow has never run on GitHub. docs/how-to/release.md says how to set it up.
name: release
on:
  workflow_dispatch:
  release:
    types: [published]
permissions:
  contents: read
env:
  PIP_EXTRA_INDEX_URL: ${{ vars.TORCH_CPU_INDEX }}  # If unset, pip takes PyTorch's CUDA build of several GB.

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      matrix:
        arch: [x86_64, aarch64]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: make dist ARCH=${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist/${{ matrix.arch }}

  train:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:  # PyTorch "2" is the newest 2.x.
          - {arch: x86_64, runner: ubuntu-22.04, python: "3.10", torch: "2.4"}
          - {arch: x86_64, runner: ubuntu-24.04, python: "3.13", torch: "2.8"}
          - {arch: x86_64, runner: ubuntu-24.04, python: "3.14", torch: "2"}
          - {arch: aarch64, runner: ubuntu-24.04-arm, python: "3.12", torch: "2"}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/download-artifact@v4
        with: {path: dist}
      - run: tools/check_wheel.py dist/${{ matrix.arch }}/*.whl --torch ${{ matrix.torch }}

  publish:
    if: github.event_name == 'release'
    needs: [test, train]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write  # The index trusts this workflow, so the repository holds no password.
    steps:
      - uses: actions/download-artifact@v4
      - run: mkdir dist && mv x86_64/* aarch64/*.whl dist
      - name: Check that the tag is vVERSION, and that pyproject.toml names this repository
        run: |
          tar --extract --file dist/*.tar.gz --strip-components 1
          grep --fixed-strings --ignore-case "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/" PKG-INFO
      - uses: pypa/gh-action-pypi-publish@release/v1
