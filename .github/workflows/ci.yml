name: CI

on: [push, pull_request, workflow_dispatch]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # .ci/run needs Debian, and root with the right to create namespaces.
      - name: Lint and test
        run: >
          docker run --rm --init --privileged -v "$PWD:/mos" -w /mos rust:1-bookworm sh -ec '
          git config --global safe.directory /mos;
          rustup component add clippy rustfmt;
          .ci/run'

  release:
    if: github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: [user, shared, seeded, generated, python, msrv, upgrades, services, packages, vms, compare, stress, system]
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - if: matrix.stage == 'python' || matrix.stage == 'msrv'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ github.workspace }}/target/tools/bin/micromamba
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Check
        run: >
          docker run --rm --init --privileged -v "$PWD:/mos" -w /mos rust:1-bookworm sh -ec '
          git config --global safe.directory /mos;
          PATH=$PATH:/mos/target/tools/bin .ci/release ${{ matrix.stage }}'

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: sudo apt-get update && sudo apt-get install -y musl-tools rpm
      - run: .ci/package
      - uses: actions/upload-artifact@v4
        with:
          name: mos
          path: target/package
          if-no-files-found: error
