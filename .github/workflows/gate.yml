# Runs on every change. release.yml also calls this before it builds anything.
name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run
      minutes: 90

  # The gate runs as root and in its own profile, which a newcomer does not.
  readme:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: rustup toolchain install
      - run: cargo build && target/debug/coffer dev --exit
      - run: cargo test --workspace

  licenses:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny check --deny warnings licenses bans sources
