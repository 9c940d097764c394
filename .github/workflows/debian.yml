# Runs one of the scripts in `.ci` as root on Debian 12, whose programs the tests download.
name: Debian

on:
  workflow_call:
    inputs:
      command:
        required: true
        type: string
      artifact:
        description: The name under which a failed run keeps its logs.
        default: failure
        type: string
      minutes:
        required: true
        type: number

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100.1-bookworm
      # Docker's and systemd's overlays cannot be stacked on the container's own, so /tmp is a volume.
      options: --privileged --cgroupns=host --init --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # `.ci/long upgrade` builds an earlier commit.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends bsdextrautils iproute2 python3-pip strace
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$PWD"
          echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - name: ${{ inputs.command }}
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -ec "$COMMAND"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.artifact }}
          path: |
            target/ci/last-run.log
            target/failures
