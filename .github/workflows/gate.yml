# Runs `.ci/run` on every change. release.yml also calls this before it builds anything.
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
