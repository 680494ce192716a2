#!/usr/bin/env bash
# check.sh CONFIG BASE SUMMARY: run `tinymlaas check` in a runner's shallow clone, and add its table
# to the file SUMMARY. BASE is empty or all zeros if the event has none, as for a new branch.
set -euo pipefail
config=$1 base=$2 summary=$3

# Stored results count only with the key that has signed them, so it is cached with them. These keys
# protect nothing else: a check delivers no module.
if [ -n "${TINYMLAAS_STORE:-}" ] && [ -z "${TINYMLAAS_KEYS:-}" ]; then
  export TINYMLAAS_KEYS=$TINYMLAAS_STORE/.keys
  [ ! -d "$TINYMLAAS_KEYS" ] || chmod -R go= "$TINYMLAAS_KEYS"
fi

git() { command git -C "$(dirname "$config")" "$@"; }

if [[ $base =~ ^0*$ ]]; then
  base=$(git cat-file commit HEAD | sed -n '2s/^parent //p')
fi
if [ -n "$base" ] && ! git cat-file -e "$base^{commit}" 2>/dev/null; then
  git fetch --quiet --depth 1 origin "${base#origin/}"
  base=FETCH_HEAD
fi
"$(dirname "${BASH_SOURCE[0]}")/../.venv/bin/tinymlaas" check "$config" ${base:+--base "$base"} | tee -a "$summary"
