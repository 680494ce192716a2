#!/usr/bin/env bash
# Add the vendors' compilers that only slow tests need to .venv: nncase with .NET 7, and xcore-opt.
# Installing xmos-ai-tools accepts XMOS's licence: see docs/models/accelerators.md#xcoreai.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if [ "$(uname -m)" != x86_64 ]; then
  echo "vendor-tools.sh: nncase and xcore-opt are for x86-64 only" >&2
  exit 0
fi
# They need nothing that .venv lacks, and xmos-ai-tools would replace its NumPy by version 1.
grep -E '^(nncase|nncase-kpu|xmos-ai-tools)==' constraints.txt |
  PIP_DISABLE_PIP_VERSION_CHECK=1 .venv/bin/python -m pip install --quiet --no-deps --requirement /dev/stdin
if ! command -v micromamba >/dev/null; then
  echo "vendor-tools.sh: install micromamba, or .NET 7 from your system's packages" >&2
  exit 0
fi
# The sandbox sees what lies in .venv.
[ -d .venv/dotnet/lib/dotnet ] ||
  micromamba create --quiet --yes --prefix "$PWD/.venv/dotnet" --channel conda-forge dotnet-runtime=7
