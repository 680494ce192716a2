#!/usr/bin/env bash
# Record what the README's line installs today on the newest Python, and test these versions.
# `make test-full` installs no newer ones, and a message names them when a library cannot be imported.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly FILE=tinymlaas/system/tested_versions.txt
versions=$(echo 'hatchling' | .venv/bin/uv pip compile --quiet --no-header --no-annotate --upgrade \
  --python-version 3.14 --extra standalone --extra sklearn pyproject.toml -)
printf '%s\n' "# What the README's line last installed on Python 3.14; \`make tested-versions\` renews it." \
  "$versions" >$FILE
.venv/bin/pytest -m 'not slow' tests/integration/project/install/test_readme_line.py
