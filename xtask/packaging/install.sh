#!/bin/sh
# Installs, upgrades or removes Rudder or Pintle from a release's archive. See usage below.
#
# PREFIX/share/PRODUCT/installed-files lists what an installation has put there. No other file is replaced or removed.
set -eu

usage() {
  cat <<'END'
Usage: sh install.sh [--prefix DIRECTORY] rudder|pintle SOURCE
       sh install.sh [--prefix DIRECTORY] --uninstall rudder|pintle

SOURCE is an archive, or the directory or URL that has a release's archives. SHA256SUMS must be beside the archive.

Without --prefix it needs root, installs into /usr, and sets up the service if the machine has systemd. An upgrade
restarts a rudder service that is running or enabled, and never restarts pintle.
With --prefix, such as ~/.local, it needs no root and sets up no service.
--uninstall stops the service and removes the installed files. Data, keys and settings stay.
END
}

say() { printf 'install.sh: %s\n' "$*"; }
fail() { say "$*" >&2; exit 1; }
exists() { [ -e "$1" ] || [ -L "$1" ]; }
has() { command -v "$1" >/dev/null 2>&1; }
# Minimal systems have no cmp.
same() { [ -f "$2" ] && [ "$(sha256sum <"$1")" = "$(sha256sum <"$2")" ]; }
# only_in FILE OTHER: the lines of FILE that OTHER lacks. BusyBox may have no comm.
only_in() { sort "$1" "$2" "$2" | uniq -u; }

parse_arguments() {
  prefix=/usr uninstall='' product='' source=''
  while [ $# -gt 0 ]; do
    case $1 in
      --prefix) [ $# -gt 1 ] || fail "--prefix needs a directory"; prefix=$2; shift ;;
      --prefix=*) prefix=${1#*=} ;;
      --uninstall) uninstall=yes ;;
      -h | --help) usage; exit 0 ;;
      -*) fail "$1 is no option; see --help" ;;
      *) if [ -z "$product" ]; then product=$1; elif [ -z "$source" ]; then source=$1; else fail "too many arguments; see --help"; fi ;;
    esac
    shift
  done
  case $product:$uninstall:$source in
    rudder::?* | pintle::?* | rudder:yes: | pintle:yes:) ;;
    *) usage >&2; exit 2 ;;
  esac
  # The shell does not expand the tilde in --prefix=~/.local.
  case $prefix in
    '') fail "--prefix needs a directory" ;;
    \~ | \~/*) prefix=$HOME${prefix#?} ;;
    /*) ;;
    *) prefix=$PWD/$prefix ;;
  esac
  [ ! -d "$prefix" ] || prefix=$(cd "$prefix" && pwd -P)
  # Where /bin is a link into /usr, that would write to both.
  [ "$prefix" != / ] || fail "--prefix: / is no prefix. Leave the option out to install into /usr"
  own=$prefix/share/$product
  list=$own/installed-files
  [ "$prefix" != /usr ] || [ "$(id -u)" = 0 ] ||
    fail "this needs root. Without root, --prefix ~/.local installs the programs for you alone"
}

# Rudder knows its service by the paths /usr/bin/rudder and /usr/lib/systemd/system, so no other prefix gets one.
has_service() { [ "$prefix" = /usr ] && has systemctl; }

check_machine() {
  [ "$(uname -s)" = Linux ] || fail "$product runs on Linux, and this is $(uname -s)"
  case $(uname -m) in
    x86_64) architecture=amd64 ;;
    aarch64 | arm64) architecture=arm64 ;;
    *) fail "$product runs on x86-64 and arm64, and this machine is $(uname -m)" ;;
  esac
  [ "$(getconf LONG_BIT 2>/dev/null)" != 32 ] || fail "$product needs a 64-bit system, and this one has only a 64-bit kernel"
  glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null | sed -n 's/^glibc //p')
  if [ -z "$glibc" ]; then
    case $(ldd --version 2>&1) in *musl*) fail "$product needs glibc, and this system has musl" ;; esac
  fi
}

# Prints the package that has the file, if there is one.
package_of() {
  if has dpkg-query && found=$(dpkg-query -S "$1"); then echo "${found%%:*}"; fi
  # On Debian, a query would create rpm's database.
  if has rpm && [ -d "$(rpm -E '%{_dbpath}')" ] && found=$(rpm -qf "$1"); then echo "$found"; fi
  if has pacman && found=$(pacman -Qqo "$1"); then echo "$found"; fi
} 2>/dev/null

check_no_package() {
  [ "$prefix" = /usr ] || return 0
  owner=$(package_of "/usr/bin/$product")
  [ -z "$owner" ] || fail "/usr/bin/$product belongs to the package $owner: upgrade or remove it with the package manager"
  if [ -z "$uninstall" ] && has dpkg-query &&
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$product" 2>/dev/null)" = config-files ]; then
    fail "the Debian package $product was removed but not purged, and a later purge would delete the service's settings." \
      "Install the package again. Or copy /etc/default/$product and any /etc/systemd/system/$product.service.d," \
      "run 'apt purge $product', and put them back"
  fi
}

# fetch NAME: copies a file of the release into the working directory, where no other user can change it after its check.
fetch() {
  case $base in
    https://*) curl -fsSL --proto '=https' --connect-timeout 30 --speed-time 60 -o "$work/$1" "$base/$1" ;;
    http://*) curl -fsSL --proto '=http,https' --connect-timeout 30 --speed-time 60 -o "$work/$1" "$base/$1" ;;
    *) cp -- "$base/$1" "$work/$1" ;;
  esac </dev/null || fail "could not get $1 from $base"
}

# Verifies the archive, and unpacks it into $tree.
unpack() {
  case $source in
    */*.tar.gz) base=${source%/*} archive=${source##*/} ;;
    *.tar.gz) base=. archive=$source ;;
    *) base=${source%/} archive= ;;
  esac
  case $base in
    http://* | https://*) has curl || fail "a URL needs curl. Or download the archive and SHA256SUMS, and name their directory" ;;
  esac
  case $base in http://*) say "warning: with http, anyone on the network path can replace the archive and its checksum" >&2 ;; esac
  fetch SHA256SUMS
  if [ -z "$archive" ]; then
    archive=$(sed -n "s/^[0-9a-f]\{64\} [ *]\($product-[^/ ]*-linux-$architecture\.tar\.gz\)\$/\1/p" "$work/SHA256SUMS")
    [ -n "$archive" ] || fail "$base/SHA256SUMS lists no archive of $product for $architecture"
    [ "$(echo "$archive" | wc -l)" = 1 ] || fail "$base has several archives; name one of them: $(echo "$archive" | tr '\n' ' ')"
  fi
  checksum=$(while read -r sum name; do [ "${name#\*}" != "$archive" ] || echo "$sum"; done <"$work/SHA256SUMS")
  [ -n "$checksum" ] || fail "$base/SHA256SUMS does not list $archive"
  fetch "$archive"
  [ "$(sha256sum <"$work/$archive")" = "$checksum  -" ] || fail "$archive does not match its checksum in SHA256SUMS: get it again"
  mkdir "$work/unpacked"
  tar -xzof "$work/$archive" -C "$work/unpacked" || fail "could not unpack $archive into $work. TMPDIR names another place"
  rm "$work/$archive"
  set -- "$work"/unpacked/*
  tree=$1
  [ -f "$tree/share/$product/release" ] || fail "$archive is no archive of $product"
}

release_field() { sed -n "s/^$1=//p" "$tree/share/$product/release"; }

check_release() {
  version=$(release_field version) needed=$(release_field glibc)
  [ "$(release_field architecture)" = "$architecture" ] ||
    fail "$archive is for $(release_field architecture), and this machine is $architecture"
  # Without getconf, the trial run in copy_files decides.
  [ -z "$glibc" ] || [ "$(printf '%s\n' "$needed" "$glibc" | sort -t. -k1,1n -k2,2n | head -n 1)" = "$needed" ] ||
    fail "$product needs glibc $needed or later, and this system has $glibc"
}

# Writes the paths to install into $work/files, and those of the earlier installation into $work/earlier.
list_files() {
  has_service || rm -r "${tree:?}/lib" "$tree/share/$product/service-hook" "$tree/share/$product/default"
  (cd "$tree" && find . ! -type d) | sed 's,^\./,,' | sort >"$work/files"
  if exists "$list"; then sort "$list"; fi >"$work/earlier"
  only_in "$work/files" "$work/earlier" >"$work/added"
  while read -r file; do
    ! exists "$prefix/$file" || fail "$prefix/$file exists, and this script has not installed it: move it away first"
  done <"$work/added"
}

is_installed() {
  [ "$(cat "$own/installed-archive" 2>/dev/null)" = "$checksum" ] && same "$work/files" "$work/earlier" || return 1
  while read -r file; do same "$tree/$file" "$prefix/$file" || return 1; done <"$work/files"
}

# Where a new file waits: in the directory of its destination, so that it gets that one's SELinux type and can be renamed.
staged() { printf '%s\n' "$prefix/${1%/*}/.${1##*/}.install-new"; }

copy_files() {
  copying=yes
  while read -r file; do
    new=$(staged "$file")
    { mkdir -p "${new%/*}" && rm -f "$new" && cp -P "$tree/$file" "$new"; } || fail "could not write $prefix/$file; nothing was replaced"
  done <"$work/files"
  for program in "$tree"/bin/*; do
    [ -L "$program" ] || "$(staged "bin/${program##*/}")" --help >/dev/null </dev/null ||
      fail "${program##*/} does not run on this system, which must have glibc $needed or later; nothing was replaced"
  done
  # After a power cut, no name may lead to a file that is not written.
  sync -f "$prefix/bin" "$own" 2>/dev/null || sync
}

# Reads the new list of installed files.
write_list() { sort -u >"$list.new" && mv -f "$list.new" "$list"; }

# Reads paths below the prefix.
remove_files() {
  while read -r file; do
    [ -z "$file" ] || rm -f "$prefix/$file" "$(staged "$file")"
  done
}

# A running program keeps its old file. If this is interrupted, the next run finds every file in the list, and no checksum.
replace_files() {
  rm -f "$own/installed-archive"
  cat "$work/files" "$work/earlier" | write_list
  while read -r file; do mv -f "$(staged "$file")" "$prefix/$file"; done <"$work/files"
  only_in "$work/earlier" "$work/files" | remove_files
  write_list <"$work/files"
}

clean_up() {
  if [ -n "$copying" ]; then
    while read -r file; do rm -f "$(staged "$file")" 2>/dev/null || true; done <"$work/files"
  fi
  rm -rf "$work"
}

# Two runs would take each other's staged files. The lock ends with the process, and no other user can hold it.
lock() {
  has flock || return 0
  (umask 077 && : >>"$own/install.lock")
  exec 9<"$own/install.lock"
  flock -n 9 || fail "another install.sh is working on $own"
}

install_product() {
  check_machine
  check_no_package
  # Not /tmp, which is in memory on many small machines.
  copying='' work=$(mktemp -d "${TMPDIR:-/var/tmp}/$product-install.XXXXXX")
  trap clean_up EXIT
  trap 'exit 1' HUP INT TERM
  unpack
  check_release
  { mkdir -p "$own" && [ -w "$own" ]; } || fail "cannot write to $prefix. --prefix names another place"
  lock
  list_files
  if is_installed; then
    say "$product $version is installed in $prefix already"
    return
  fi
  earlier=$(sed -n 's/^version=//p' "$own/release" 2>/dev/null) || true
  copy_files
  replace_files
  say "$product $version is installed in $prefix${earlier:+, in the place of $earlier}"
  if has_service; then
    if [ -n "$earlier" ]; then event=upgraded; else event=installed; fi
    sh "$own/service-hook" $event </dev/null 9<&- || fail "the files are installed, but the service is not set up. Run this again after the fix"
  else
    [ "$prefix" != /usr ] || say "this machine has no systemd, so there is no service"
    if [ "$product" = rudder ] && [ "$prefix" = /usr ]; then sh "$own/kubectl-hint"; fi
    if [ "$product" = rudder ] && [ "$prefix" != /usr ]; then sh "$own/kubectl-hint" "$prefix/bin"; fi
  fi
  echo "$checksum" >"$own/installed-archive"
  found=$(command -v "$product") || found=
  if [ -z "$found" ]; then
    say "$prefix/bin is not in PATH"
  elif ! same "$found" "$prefix/bin/$product"; then
    say "warning: the command $product runs $found, which is another program" >&2
  fi
}

uninstall_product() {
  check_no_package
  if ! exists "$list"; then
    ! exists "$prefix/bin/$product" || fail "this script has not installed $prefix/bin/$product, and leaves it alone"
    say "$product is not installed in $prefix"
    return
  fi
  [ -w "$own" ] || fail "cannot write to $prefix"
  lock
  if has_service && [ -e "$own/service-hook" ]; then
    sh "$own/service-hook" removing </dev/null 9<&- || fail "the service could not be stopped; nothing was removed"
  fi
  remove_files <"$list"
  rm -f "$own/installed-archive" "$list" "$own/install.lock"
  for directory in "$own" "$prefix/share/doc/$product"; do rmdir "$directory/bin" "$directory/monitoring" "$directory" 2>/dev/null || true; done
  if has_service && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
  say "$product is removed from $prefix. Its data, keys and settings are kept"
}

# The only call is the last line, so a script that was downloaded in part does nothing.
main() {
  umask 022
  export LC_ALL=C
  unset CDPATH TAR_OPTIONS
  parse_arguments "$@"
  if [ -n "$uninstall" ]; then uninstall_product; else install_product; fi
}

main "$@"
