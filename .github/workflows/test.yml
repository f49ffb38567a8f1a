# Runs the test command of the README for pull requests and for the main branch.
name: test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      # A cold build gains nothing from incremental compilation.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          # The lints and the tests of releases compare with earlier commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
          rustup default "$rust"
      - name: Install micromamba, which installs nextest, ShellCheck and actionlint
        run: |
          "$CONDA/bin/conda" create --quiet --yes --override-channels --channel conda-forge --prefix "$RUNNER_TEMP/mamba" micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - name: Allow the user namespaces that give each test node its own files
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: scripts/test
      - name: Check the licences, sources and advisories of the libraries with cargo deny
        run: scripts/test licences advisories
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: test-logs
          path: target/test-logs
