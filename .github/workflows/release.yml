# Builds a release from a tag such as v0.6.0, and attaches its files to a draft release.
#
# Each of these is published only if the repository has its settings:
#   the image         the variable IMAGE, with its registry, and the secrets REGISTRY_USER and REGISTRY_PASSWORD
#   the crates        the secret CARGO_REGISTRY_TOKEN
#   the npm package   the variable PUBLISH_NPM, and this workflow as the package's trusted publisher. npm offers that only for a
#                     package that exists, so publish the first version from the draft by hand.
#
# A run that has stopped can be run again: it replaces the draft's files, and skips what a registry has.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  files:
    strategy:
      matrix:
        # A server needs a C library as new as that of the system that has built it.
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: cargo xtask release
      - uses: actions/upload-artifact@v7
        with:
          name: server-${{ matrix.system }}
          overwrite: true
          path: target/distribution/*.tar.gz
      - name: Build the manual
        if: matrix.system == 'ubuntu-24.04'
        run: |
          cargo xtask book
          tar -czf "target/distribution/dotted-manual-${GITHUB_REF_NAME#v}.tgz" -C target book
      - uses: actions/upload-artifact@v7
        if: matrix.system == 'ubuntu-24.04'
        with:
          name: packages
          overwrite: true
          path: |
            target/distribution/*.crate
            target/distribution/*.tgz

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Build the image, and run it
        run: |
          podman build --format docker -f server/deploy/Containerfile -t dotted --build-arg BUILD_COMMIT="${GITHUB_SHA::7}" .
          podman run --rm dotted --version
          podman save dotted | gzip > "dotted-image-${GITHUB_REF_NAME#v}-x86_64.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image
          overwrite: true
          path: dotted-image-*.tar.gz

  # Nothing is published before everything is built.
  publish:
    needs: [files, image]
    runs-on: ubuntu-24.04
    # The first release waits twenty minutes for the registry's limit on new crates.
    timeout-minutes: 90
    permissions:
      contents: write
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target/distribution
          merge-multiple: true
      - name: Draft the release
        working-directory: target/distribution
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum dotted* > SHA256SUMS
          gh release view "$GITHUB_REF_NAME" > /dev/null ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md."
          # The files of a published release stay as they are.
          if [ "$(gh release view "$GITHUB_REF_NAME" --json isDraft --jq .isDraft)" = true ]; then
            gh release upload "$GITHUB_REF_NAME" --clobber ./*
          fi
      - name: Publish the image
        if: vars.IMAGE != ''
        env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          podman load --input target/distribution/dotted-image-*.tar.gz
          podman login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}" <<<"$REGISTRY_PASSWORD"
          podman push localhost/dotted "$IMAGE:${GITHUB_REF_NAME#v}"
      - name: Publish the crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          [ -n "$CARGO_REGISTRY_TOKEN" ] || exit 0
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo xtask publish
      - uses: actions/setup-node@v6
        if: vars.PUBLISH_NPM != ''
        with:
          node-version: 26
      - name: Publish the npm package
        if: vars.PUBLISH_NPM != ''
        run: |
          [ -z "$(npm view "dotted-client@${GITHUB_REF_NAME#v}" version 2> /dev/null)" ] || exit 0
          tar -xzf target/distribution/dotted-client-*.tgz -C "$RUNNER_TEMP"
          cd "$RUNNER_TEMP/package"
          # A trusted publisher must be the repository that the package names.
          npm pkg set repository.type=git repository.url="git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
          npm publish --ignore-scripts
