# Sourced by the examples' `prepare` scripts that make a stand-in for an official image with Python, or with Java and Python.
set -euo pipefail
umask 022
stand_ins=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# The image's files are collected here.
root=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$root"' EXIT

# Tests are over before the optimizing compiler pays off.
cheap_jvm="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
java_home=/usr/lib/jvm/java-17-openjdk-$(dpkg --print-architecture)
system_path=/usr/local/bin:/usr/sbin:/usr/bin

# add_user NAME ID
add_user() {
  mkdir -p "$root/etc"
  printf '%s\n' root:x:0:0::/root:/bin/sh "$1:x:$2:$2::/nonexistent:/bin/sh" >"$root/etc/passwd"
  printf '%s\n' root:x:0: "$1:x:$2:" >"$root/etc/group"
}

# add_python_packages ARGUMENT…: `pip install` for the image's Python.
add_python_packages() {
  local packages=$root/usr/local/lib/python3.11/dist-packages
  python3 -m pip install -q --no-compile --no-warn-conflicts --python-version 3.11 --only-binary :all: --target "$packages" "$@"
  # The scripts name the Python that ran pip.
  sed -i '1s,^#!.*python.*,#!/usr/bin/python3,' "$packages"/bin/*
  mv "$packages/bin" "$root/usr/local/"
}

# make_python_image FULL_NAME PACKAGES CONFIG. The C library is taken whole, since wheels and jars have native code that
# links to it.
make_python_image() {
  local python="python3-minimal python3.11-minimal libpython3.11-minimal libpython3.11-stdlib"
  "$stand_ins/../manage" tree "$root" "bash libc6 $python $2" "$3" "$1"
}

# make_image NAME PACKAGES CONFIG: the same with Java, for an image of Docker Hub's library.
make_image() { make_python_image "docker.io/library/$1" "openjdk-17-jre-headless $2" "$3"; }
