# Builds and tests the packages of a tag, and attaches them to a draft release. A start by hand makes no release.
# This workflow has not run yet. `scripts/test workflow` checks it with actionlint.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          # The wheel for laptops is the same on all processors, so only one runner makes it.
          - { runner: ubuntu-24.04, formats: wheel tarball deb client }
          - { runner: ubuntu-24.04-arm, formats: wheel tarball deb }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version; correct one of them" >&2
            exit 1
          fi
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal
          rustup default "$rust"
      - name: Build the packages
        run: scripts/package ${{ matrix.formats }} --output "$RUNNER_TEMP/packages"
      - name: Install the wheel and the tarball
        working-directory: ${{ runner.temp }}
        run: |
          python3 -m venv wheel
          wheel/bin/pip install --no-index packages/fnode-*.whl
          wheel/bin/python -c 'import foundations'
          mkdir tarball
          tar -xzf packages/*.tar.gz --strip-components=1 -C tarball
      - name: Install the wheel for laptops
        if: contains(matrix.formats, 'client')
        working-directory: ${{ runner.temp }}
        run: |
          python3 -m venv client
          client/bin/pip install --no-index packages/fnode_client-*.whl
          client/bin/fnode --help
      - name: Install the Debian package
        run: sudo apt-get update && sudo apt-get install --yes "$RUNNER_TEMP"/packages/*.deb
      - name: Check that its AppArmor profile allows namespaces
        run: |
          { /usr/bin/fnode --home "$RUNNER_TEMP/doctor" --json doctor || true; } |
            jq --exit-status '.findings[] | select(.subject == "isolation") | debug | .verdict == "good"'
      - name: Follow the README and the tutorial with each package
        run: |
          for prefix in "$RUNNER_TEMP/wheel" "$RUNNER_TEMP/tarball" /usr; do
            FNODE_BIN="$prefix/bin/fnode" python3 -B -m unittest discover -v -s node/tests/docs -k test_README -k tutorial
          done
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: ${{ runner.temp }}/packages
          if-no-files-found: error

  draft:
    if: github.event_name == 'push'
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum fnode* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" fnode* SHA256SUMS --draft --verify-tag --title "fnode ${GITHUB_REF_NAME#v}" \
            --prerelease=${{ contains(github.ref_name, '-') }} \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
