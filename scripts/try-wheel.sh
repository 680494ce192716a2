#!/usr/bin/env bash
# Install a wheel into a new environment, and run the README's examples with it.
#   scripts/try-wheel.sh WHEEL
set -euo pipefail
wheel=$(realpath "${1:?usage: try-wheel.sh WHEEL}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Outside the clone, whose sources would hide a file that the wheel lacks.
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cp README.md tests/portable/readme_tour.py "$folder"
cp --parents examples/digits/digits_int8.tflite "$folder"
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet "${wheel}[standalone,sklearn,farm]"

export PATH=$folder/venv/bin:$PATH TINYMLAAS_STORE=$folder/store TINYMLAAS_KEYS=$folder/keys
python readme_tour.py README.md
python -m tinymlaas.scheduler --help >/dev/null
python -m tinymlaas.workers --help >/dev/null
