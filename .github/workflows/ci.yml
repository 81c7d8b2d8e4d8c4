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
          docker run --rm --init --privileged -v "$PWD:/mos" -w /mos rust:1.100-bookworm sh -ec '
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
        stage: [version, user, shared, seeded, generated, python, upgrades, services, packages, vms, compare, stress, system]
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility tests build earlier releases, and the version is compared with all tags.
          fetch-depth: 0
          persist-credentials: false
      - if: matrix.stage == 'python'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ github.workspace }}/target/tools/bin/micromamba
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Check
        run: >
          docker run --rm --init --privileged -v "$PWD:/mos" -w /mos rust:1.100-bookworm sh -ec '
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
      - name: Require a maintainer for a release
        if: github.ref_type == 'tag' && vars.PACKAGE_MAINTAINER == ''
        run: |
          echo "::error::Set the repository variable PACKAGE_MAINTAINER; see CONTRIBUTING.md."
          exit 1
      - run: .ci/package
        env:
          PACKAGE_MAINTAINER: ${{ vars.PACKAGE_MAINTAINER }}
          PACKAGE_STRICT: 1
          PACKAGE_URL: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with:
          name: mos
          path: target/package
          if-no-files-found: error

  # These two publish the files of "package", and run no code of the repository.
  publish-archives:
    if: github.event_name == 'push' && startsWith(github.ref, 'refs/tags/v')
    needs: [test, release, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: mos
      - run: sha256sum --check SHA256SUMS
      - name: Create the release
        run: >
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "mos ${GITHUB_REF_NAME#v}"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/docs/changelog.md)."
          mos* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  # Last, because PyPI never accepts the same file name again.
  publish-wheel:
    needs: publish-archives
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      # For trusted publishing, which needs no stored secret.
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: mos
      - run: mkdir dist && mv ./*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
