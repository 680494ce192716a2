#!/usr/bin/env bash
# Install tinymlaas on a CI runner, with the system packages in PACKAGES and, if QUANTIZE is true,
# with TensorFlow.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

read -rd '' -a packages <<<"${PACKAGES:-}" || true
scripts/system-packages.sh laptop "${packages[@]}"
scripts/setup.sh laptop
if [ "${QUANTIZE:-}" = true ]; then
  .venv/bin/python -m pip install --quiet --constraint constraints.txt --no-build-isolation \
    --editable '.[quantize]'
fi
