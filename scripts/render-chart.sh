#!/usr/bin/env bash
# Render each example of the Helm chart to out/rendered/EXAMPLE.yaml.
#   scripts/render-chart.sh           also lists the objects of each
#   scripts/render-chart.sh EARLIER   shows how they differ from those of a commit, or of a chart's folder or .tgz
# CHART names another chart than deploy/helm, and OUT another folder.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly ROOT CHART=${CHART:-$ROOT/deploy/helm} OUT=${OUT:-$ROOT/out/rendered}
PATH=$PATH:$ROOT/.cache/cluster-tools/bin

fail() {
  echo "render-chart.sh: $1" >&2
  exit 2
}

render_examples() {
  local chart=$1 folder=$2 values
  mkdir -p "$folder"
  for values in "$chart"/examples/*.yaml; do
    helm template tinymlaas "$chart" --namespace tinymlaas --values "$values" >"$folder/${values##*/}"
  done
}

case ${1:-} in
  -*) fail "usage: render-chart.sh [COMMIT | CHART_FOLDER | CHART.tgz]" ;;
esac
command -v helm >/dev/null || fail "helm is not installed"
render_examples "$CHART" "$OUT"
if [ $# = 0 ]; then
  awk 'FNR == 1 { print FILENAME } /^kind: / { kind = $2 } kind && /^  name: / { print "  " kind "/" $2; kind = "" }' "$OUT"/*.yaml
  exit
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ -f "$1/Chart.yaml" ]; then
  cp -R "$1/." "$work"
elif [ -f "$1" ]; then
  tar -xzf "$1" -C "$work" --strip-components 1
elif git -C "$ROOT" cat-file -e "$1:deploy/helm/generated" 2>/dev/null; then
  git -C "$ROOT" archive "$1:deploy/helm" | tar -x -C "$work"
else
  fail "$1 is neither a chart nor a commit that has a whole chart: name a release's .tgz"
fi
render_examples "$work" "$work/earlier"
# Status 1 only says that there are differences.
diff -ruN -F '^  name: ' "$work/earlier" "$OUT" || [ $? = 1 ]
