# Builds the packages of a tag, and attaches them to a draft release. Publish that after script/release has passed.
name: release

on:
  push:
    tags: ["v*"]
    # A tag can read only the caches of main, so main builds whenever the cache's key changes. Tags ignore `paths`.
    branches: [main]
    paths: [.github/workflows/release.yml, Cargo.lock, Cargo.toml, xtask/build-rocksdb, script/env, xtask/features/Cargo.toml]

permissions:
  contents: read

env:
  # The compiler that test.yml tests with. The runner's own changes with its image.
  RUST_VERSION: 1.95.0

jobs:
  package:
    runs-on: ubuntu-24.04
    # Enough for both architectures with an empty cache on 2 cores. A cache is dropped after a week without use.
    timeout-minutes: 300
    env:
      # Without this variable of the repository, the release has no container image.
      DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # script/package fetches the compilers for glibc 2.28 with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup toolchain install --no-self-update --profile minimal "$RUST_VERSION" && rustup default "$RUST_VERSION"
      - run: script/setup
      # A cache is never saved again under its key, so the key covers all that compiles the dependencies again.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/pintle/gcc
            ~/.cache/pintle/rocksdb
            ~/.cache/pintle/target/portable
            ~/.cargo/registry
          key: package-${{ env.RUST_VERSION }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'xtask/build-rocksdb', 'script/env', 'xtask/features/Cargo.toml') }}
      - run: script/package --arch amd64 "$RUNNER_TEMP/built"
      - run: script/package --arch arm64 "$RUNNER_TEMP/built"
      # GitHub replaces the tilde in the file names of a release candidate with a dot, so SHA256SUMS must have a dot too.
      - name: Collect the files that SHA256SUMS lists
        run: |
          cd "$RUNNER_TEMP/built"
          mkdir ../packages
          while read -r _ name; do cp "$name" "../packages/${name//\~/.}"; done <SHA256SUMS
          tr '~' . <SHA256SUMS >../packages/SHA256SUMS
      - uses: actions/upload-artifact@v7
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
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." ./*
