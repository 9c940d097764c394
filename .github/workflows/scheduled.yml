# Runs what the gate leaves out, once a week.
name: Scheduled

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    strategy:
      fail-fast: false
      matrix:
        # The other long runs need an idle machine, a release or more disk than a runner has.
        command:
          - .ci/interop
          - .ci/long operations simulation crash fuzz
          - .ci/long faults tasks soak
          - .ci/long production unlock upgrade
          - .ci/long threads kernels
          - .ci/long load docker-py vaultrs
          - .ci/long readme
    uses: ./.github/workflows/debian.yml
    with:
      command: ${{ matrix.command }}
      artifact: failure-${{ strategy.job-index }}
      minutes: 300

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny check advisories
