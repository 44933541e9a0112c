# Builds the packages of a tag, and attaches them to a draft release. Publish that after script/release has passed.
name: release

on:
  push:
    tags: ["v*"]
    # A tag can read only the caches of main, so main builds the dependencies whenever they change.
    branches: [main]
    paths: [Cargo.lock, Cargo.toml, script/build-rocksdb]

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      # Without this variable of the repository, the release has no container image.
      DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # script/package fetches the compilers for glibc 2.28 with it.
      - uses: mamba-org/setup-micromamba@v2
      # A cache is never saved again under its key, and another compiler cannot use it.
      - id: rust
        shell: bash
        run: script/setup && . script/env && echo "version=$(rustc --version | cut -d' ' -f2)" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/pintle/gcc
            ~/.cache/pintle/rocksdb
            ~/.cache/pintle/target/portable
            ~/.cargo/registry
          key: package-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'script/build-rocksdb') }}
      - run: script/package --arch amd64 "$RUNNER_TEMP/built"
      - run: script/package --arch arm64 "$RUNNER_TEMP/built"
      - name: Collect the files that SHA256SUMS lists
        run: |
          cd "$RUNNER_TEMP/built"
          mkdir ../packages
          awk '{ print $2 }' SHA256SUMS | xargs cp -t ../packages SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: ${{ runner.temp }}/packages

  # A job of its own, so that no build script runs with a token that can write.
  attach:
    if: github.ref_type == 'tag'
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." ./*
