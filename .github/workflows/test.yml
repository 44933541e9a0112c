name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  # A cancelled job saves no cache, and pull requests start from the cache of main.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # Clippy's warnings and the recorded instruction counts depend on the compiler. release.yml has the same version.
  RUST_VERSION: 1.95.0

jobs:
  test:
    runs-on: ubuntu-24.04
    # Enough for an empty cache on 2 cores: a job that is ended saves no cache, so the next one would start over.
    timeout-minutes: 240
    # The scripts install Debian's packages, and the tests create namespaces, mounts and containers.
    container:
      image: debian:bookworm
      # In a private cgroup namespace, the root cgroup has processes, so it cannot delegate controllers.
      # Without --init, PID 1 is `tail`, which reaps no orphans.
      options: --privileged --cgroupns=host --init
      volumes:
        # Docker's own /dev lacks the loop devices that are created later, and has only 64 MiB in /dev/shm.
        - /dev:/dev
        - /lib/modules:/lib/modules:ro
        # The tests keep their data on a real file system, not on overlayfs.
        - /tmp
        - /var/tmp
    steps:
      # Without git, the checkout is not a repository. The cache is compressed with zstd, and the tests call kill.
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git kmod procps zstd
      # The kernel loads the other modules on demand.
      - run: modprobe br_netfilter
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # script/build fetches RocksDB with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: script/setup && ~/.cargo/bin/rustup default "$RUST_VERSION"
      # A cache is never saved again under its key, so the key covers all that compiles the dependencies again.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/pintle/rocksdb
            ~/.cache/pintle/target
            ~/.cargo/registry
          key: test-${{ runner.arch }}-${{ env.RUST_VERSION }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'script/build', 'xtask/build-rocksdb', 'script/env', 'xtask/features/Cargo.toml') }}
      - run: script/test --ci
