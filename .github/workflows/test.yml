name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # Enough for an empty cache on 2 cores: a job that is ended saves no cache, so the next one would start over.
    timeout-minutes: 240
    # The scripts install Debian's packages, and the tests create namespaces, mounts and containers.
    container:
      image: debian:bookworm
      options: --privileged
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git zstd
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # A cache is never saved again under its key, and another compiler cannot use it.
      - id: rust
        shell: bash
        run: script/setup && . script/env && echo "version=$(rustc --version | cut -d' ' -f2)" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/pintle/rocksdb
            ~/.cache/pintle/target
            ~/.cargo/registry
          key: test-${{ runner.arch }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'script/build-rocksdb') }}
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: script/test
      - run: script/test --rest
