# Publishes the packages, the container image and the documentation site for a version tag.
# docs/how-to/release.md lists what the repository's owner must set up.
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

  # This runs before anything is published, so that a broken link stops the release.
  build-site:
    needs: check
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site
          # Keep it for longer than the default of one day, in case `publish` waits for approval.
          retention-days: 30

  publish:
    needs: [build, build-site]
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
          pattern: "*64"
          path: target/programs
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring rpm
          pip install -r packaging/requirements.txt
          rustup toolchain install
      - run: packaging/base amd64 && packaging/base arm64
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

  publish-image:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sudo apt-get update && sudo apt-get install --yes buildah
      - run: gh release download "$GITHUB_REF_NAME" --pattern 'coffer-image-*' --dir target/dist
      - name: Push to the repository's registry
        run: |
          printenv GH_TOKEN | buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          packaging/push "ghcr.io/${GITHUB_REPOSITORY,,}"

  publish-site:
    needs: publish
    runs-on: ubuntu-24.04
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      id-token: write
      pages: write
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5
