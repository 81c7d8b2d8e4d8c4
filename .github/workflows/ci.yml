name: CI

on: [push, pull_request, workflow_dispatch]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility tests build earlier releases.
          fetch-depth: 0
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
