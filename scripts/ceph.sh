#!/usr/bin/env bash
# Unpack Debian's Ceph into .cache/ceph, for the slow tests of the store (tests/support/ceph.py).
# The packages are not installed, since that would add users and start services on this machine.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly CEPH=$PWD/.cache/ceph
readonly PROGRAMS=(radosgw ceph-mon ceph-osd ceph-base ceph-common)

[ ! -x "$CEPH/usr/bin/radosgw" ] || exit 0
if ! command -v apt-get >/dev/null; then
  echo "ceph.sh: needs apt-get; the tests on Ceph will be skipped" >&2
  exit 0
fi
[ "$(id -u)" != 0 ] || apt-get -qq update
# The libraries that they need and that this machine lacks. A line with [version] is an upgrade.
mapfile -t libraries < <(
  apt-get install --simulate --no-install-recommends "${PROGRAMS[@]}" |
    awk '$1 == "Inst" && $2 ~ /^lib/ && $3 !~ /^\[/ { print $2 }'
)
rm -rf "$CEPH.partial"
mkdir -p "$CEPH.partial"
cd "$CEPH.partial"
# librados2 holds Ceph's own common library, which the tests load from here in any case.
apt-get -qq -o APT::Sandbox::User="$(id -un)" download "${PROGRAMS[@]}" librados2 "${libraries[@]}"
for package in *.deb; do
  dpkg --extract "$package" .
  rm "$package"
done
mv -T "$CEPH.partial" "$CEPH"
