#!/usr/bin/env bash
# Install what the slow tests of images, chart, manifests, Windows, debug probes, MicroPython, other S3 servers, an ingress and the examples in Go and JavaScript run; programs go to .cache/cluster-tools/bin.
# The programs of the Kubernetes node go to .cache/node-tools, Renode to .cache/renode, MinIO to .cache/minio, Ceph to .cache/ceph, SeaweedFS to .cache/seaweedfs, nginx to .cache/nginx, and MicroPython to .cache/micropython.
# Tests whose program is missing are skipped, or fail with CI=true.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly TOOLS=$PWD/.cache/cluster-tools NODE=$PWD/.cache/node-tools

if [ "$(id -u)" = 0 ] && ! hash buildah debootstrap nft wine go npm openocd cppcheck strace \
  x86_64-w64-mingw32-gcc 2>/dev/null; then
  packages=(buildah debootstrap nftables wine wine64 golang-go openocd cppcheck strace)
  packages+=(libwine-dev gcc-mingw-w64-x86-64-win32)
  packages+=(golang-github-rabbitmq-amqp091-go-dev golang-github-minio-minio-go-v7-dev)
  hash npm 2>/dev/null || packages+=(npm) # NodeSource's nodejs has it, and conflicts with Debian's
  scripts/system-packages.sh none "${packages[@]}"
fi
scripts/ceph.sh
if ! command -v micromamba >/dev/null; then
  echo "cluster-tools.sh: install micromamba, or put helm, kube-apiserver, etcd, actionlint, docker-buildx and checkov on PATH" >&2
  exit 0
fi
# The API server is the oldest that the manifests are for.
[ -x "$TOOLS/bin/helm" ] || micromamba create --quiet --yes --prefix "$TOOLS" --channel conda-forge \
  kubernetes-server=1.30 etcd kubernetes-helm actionlint shellcheck docker-buildx
[ -x .cache/renode/bin/renode ] ||
  micromamba create --quiet --yes --prefix "$PWD/.cache/renode" --channel conda-forge renode-cli=1.16
[ -x .cache/minio/bin/minio ] ||
  micromamba create --quiet --yes --prefix "$PWD/.cache/minio" --channel conda-forge minio-server
[ -x .cache/seaweedfs/bin/weed ] ||
  micromamba create --quiet --yes --prefix "$PWD/.cache/seaweedfs" --channel conda-forge 'seaweedfs>=4.18'
[ -x .cache/nginx/bin/nginx ] ||
  micromamba create --quiet --yes --prefix "$PWD/.cache/nginx" --channel conda-forge nginx
[ -x .cache/micropython/bin/micropython ] ||
  micromamba create --quiet --yes --prefix "$PWD/.cache/micropython" --channel conda-forge micropython
# A whole node, of a recent version. Only root can run it.
if [ "$(id -u)" = 0 ] && [ ! -x "$NODE/containerd/usr/bin/containerd" ]; then
  [ -x "$NODE/bin/kubelet" ] || micromamba create --quiet --yes --prefix "$NODE" --channel conda-forge \
    kubernetes-{client,node,server}=1.34 kubernetes-helm etcd runc cni-plugins coredns
  # Unpacked and not installed, since installing it would start a service on this machine.
  apt-get -qq update
  (cd "$NODE" && apt-get -qq download containerd && dpkg --extract containerd_*.deb containerd && rm containerd_*.deb)
fi
if [ ! -x "$TOOLS/bin/checkov" ]; then
  .venv/bin/uv venv --quiet --clear --python .venv/bin/python "$TOOLS/checkov"
  .venv/bin/uv pip install --quiet --python "$TOOLS/checkov" checkov==3.4.5
  ln -sf ../checkov/bin/checkov "$TOOLS/bin/"
fi
