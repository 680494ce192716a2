#!/usr/bin/env bash
# Run a command on Debian 13, in a clone of this repository's HEAD. The system lies in a folder and is
# made from nothing at the first use; later uses keep its packages and the clone's .venv.
#   scripts/in-debian-13.sh FOLDER make demo      as root, on a Debian or Ubuntu machine
#   REVISION=main scripts/in-debian-13.sh …       another commit than HEAD
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

ROOT=$(realpath -m "${1:?usage: in-debian-13.sh FOLDER COMMAND...}")
readonly ROOT CLONE=/tinymlaas
shift

mirror_of_this_machine() {  # none on Ubuntu: debootstrap knows Debian's own
  # shellcheck disable=SC2016  # apt fills it in
  apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | grep -m 1 '/debian/\?$' || true
}

install_debian() {
  command -v debootstrap >/dev/null || apt-get install -y --no-install-recommends debootstrap >&2
  # shellcheck disable=SC2046  # no mirror is no argument
  debootstrap --variant=minbase --include=make,git,ca-certificates trixie "$ROOT" \
    $(mirror_of_this_machine) >&2
}

# It reaches package indexes as this machine does, and starts no server of its own.
configure() {
  cp -L /etc/hosts /etc/resolv.conf "$ROOT/etc/"
  cp -L /etc/ssl/certs/ca-certificates.crt "$ROOT/etc/ssl/of-the-host.crt"
  printf '#!/bin/sh\nexit 101\n' >"$ROOT/usr/sbin/policy-rc.d"
  chmod +x "$ROOT/usr/sbin/policy-rc.d"
}

clone() {
  git init --quiet "$ROOT$CLONE"
  git -C "$ROOT$CLONE" fetch --quiet --update-shallow "$PWD" "${REVISION:-HEAD}"
  git -C "$ROOT$CLONE" checkout --quiet --force --detach FETCH_HEAD
}

[ -x "$ROOT/usr/bin/git" ] || install_debian
configure
clone

# By pivot_root: a process in a chroot may make no user namespace, which the sandbox needs.
# shellcheck disable=SC2016  # the inner shell fills them in
exec unshare --mount /bin/sh -ec '
  root=$1 clone=$2 && shift 2
  mount --bind "$root" "$root"
  for folder in dev proc sys; do mount --rbind "/$folder" "$root/$folder"; done
  cd "$root" && pivot_root . mnt && umount --lazy /mnt && cd "$clone"
  exec env -i HOME=/root LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin \
    SSL_CERT_FILE=/etc/ssl/of-the-host.crt PIP_CERT=/etc/ssl/of-the-host.crt "$@"
' sh "$ROOT" "$CLONE" "$@"
