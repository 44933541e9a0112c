# shellcheck shell=bash disable=SC2016,SC2154 # `run` sets the variables, and hosts expand some
# Sourced by `run`: installs the packages, and makes further releases of them.

install_first_release() {
  local spec=$TESTBED/0/base.spec
  on 1 dpkg -i "$packages"/rudder_*_amd64.deb
  on 4 dpkg -i "$packages"/rudder_*_amd64.deb
  on 2 sh "$packages/install.sh" rudder "$packages"
  # Debian's rpm knows nothing of what dpkg has installed.
  printf '%s\n' 'Name: base' 'Version: 1' 'Release: 1' 'Summary: base' 'License: none' 'BuildArch: noarch' \
    'Provides: glibc = 99, coreutils, nftables, iptables, kmod, iproute, /bin/sh' %description %files >"$spec"
  rpmbuild -bb --quiet -D "_topdir $TESTBED/0/rpm" -D "_dbpath $TESTBED/0/rpm/database" "$spec"
  # Its database is otherwise in /root, which the hosts share with this machine.
  on 3 sh -ec 'mkdir -p /etc/rpm; echo "%_dbpath /var/lib/rpm" >/etc/rpm/macros'
  on 3 rpm -U "$TESTBED"/0/rpm/RPMS/noarch/base-*.rpm "$packages"/rudder-*.x86_64.rpm
}

# release NAME [COMMANDS]: prints a directory with the packages. The Debian package has a revision and a program of its
# own. With COMMANDS, that program passes the checks before an upgrade, and otherwise runs those.
release() {
  local directory=$TESTBED/0/release-$1 tree=$TESTBED/0/tree version
  mkdir "$directory"
  ln -s "$packages"/rudder-*.x86_64.rpm "$packages"/rudder-*-linux-amd64.tar.gz "$directory"
  dpkg-deb -R "$packages"/rudder_*_amd64.deb "$tree"
  version=$(sed -n 's/^Version: //p' "$tree/DEBIAN/control")
  sed -i "s/^Version: .*/&.$1/" "$tree/DEBIAN/control"
  if [ $# = 1 ]; then
    echo "$1" >>"$tree/usr/bin/rudder"
  else
    printf '#!/bin/sh\ncase "${1:-}" in version | upgrade) echo "rudder %s+0" ;; *) %s ;; esac\n' "${version%%-*}" "$2" >"$tree/usr/bin/rudder"
  fi
  (cd "$tree" && find usr -type f -exec md5sum {} + >DEBIAN/md5sums)
  dpkg-deb -Znone -b "$tree" "$directory/rudder_$version.${1}_amd64.deb" >/dev/null
  rm -r "$tree"
  echo "$directory"
}

# outdate I: makes the machine's program differ from that of any package, so that an upgrade has work to do there.
outdate() { on "$1" sh -ec 'cd /usr/bin; cp rudder rudder.old; echo old >>rudder.old; mv rudder.old rudder; sync; systemctl restart rudder'; }

# running I: the checksum of the program that the service runs.
running() { on "$1" sh -ec 'cksum <"/proc/$(systemctl show --value -p MainPID rudder)/exe"'; }
installed() { on "$1" sh -c 'cksum </usr/bin/rudder'; }
packaged() { dpkg-deb --fsys-tarfile "$1"/rudder_*.deb | tar -xO ./usr/bin/rudder | cksum; }
