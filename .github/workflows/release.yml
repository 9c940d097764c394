# Publishes the output of `make release` for a version tag. See docs/how-to/release.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  check:
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check the tag and the key
        env:
          KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          sh -ec '. packaging/common.sh; check_tag "$GITHUB_REF_NAME"'
          printenv KEY | ssh-agent ssh-add -

  # Compiling runs the dependencies' build scripts, so this job gets no key and cannot publish.
  build:
    needs: [check, gate]
    runs-on: ubuntu-24.04
    strategy:
      matrix:
        target: [amd64, arm64, client-amd64, client-arm64]
    env:
      RELEASE_TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Install the tools
        run: |
          pip install -r packaging/requirements.txt
          rustup toolchain install
          sh -ec '. packaging/common.sh; rustup target add "$(triple_of "$RELEASE_TARGET")"'
      - run: packaging/build "$RELEASE_TARGET"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/programs/${{ matrix.target }}
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/download-artifact@v8
        with:
          path: target/programs
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes rpm
          pip install -r packaging/requirements.txt
          rustup toolchain install
      - name: Package and sign
        env:
          KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          eval "$(ssh-agent -s)"
          trap 'ssh-agent -k' EXIT
          printenv KEY | ssh-add -
          unset KEY
          ssh-add -L >target/release.pub
          chmod +x target/programs/*/*
          SIGNING_KEY=target/release.pub packaging/assemble
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          case $GITHUB_REF_NAME in v0.*) early=true ;; *) early=false ;; esac
          gh release create "$GITHUB_REF_NAME" target/dist/* --verify-tag --prerelease="$early" \
            --title "Coffer ${GITHUB_REF_NAME#v}" \
            --notes "See CHANGELOG.md for the changes, and docs/how-to/install.md to install."
