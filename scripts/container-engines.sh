#!/usr/bin/env bash
# Install the engines on which the slow test of deploy/compose/ starts a farm: Podman with podman-compose,
# and Docker with its Compose. All but Podman go to .cache/container-engines. Only root can run that test.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly ENGINES=$PWD/.cache/container-engines

[ "$(id -u)" = 0 ] || exit 0
scripts/system-packages.sh none podman buildah debootstrap runc netavark aardvark-dns iptables iproute2
if [ ! -x "$ENGINES/bin/docker-compose" ] && command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --prefix "$ENGINES" --channel conda-forge docker-compose
fi
mkdir -p "$ENGINES/bin"
if [ ! -x "$ENGINES/bin/podman-compose" ]; then
  .venv/bin/uv venv --quiet --clear --python .venv/bin/python "$ENGINES/podman-compose"
  .venv/bin/uv pip install --quiet --python "$ENGINES/podman-compose" podman-compose==1.5.0
  ln -sf ../podman-compose/bin/podman-compose "$ENGINES/bin/"
fi
# Unpacked and not installed, since installing them would start services on this machine.
if [ ! -x "$ENGINES/docker/usr/sbin/dockerd" ]; then
  cd "$ENGINES"
  apt-get -qq download docker.io containerd
  for package in containerd_*.deb docker.io_*.deb; do
    dpkg --extract "$package" docker
    rm "$package"
  done
fi
