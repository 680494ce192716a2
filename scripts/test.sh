#!/usr/bin/env bash
# Everything a change must pass, cheapest first.
# The slow tests are in test-all.sh.
#   --lint   without pytest      --unit   only the unit tests      --all   the same as test-all.sh
#   --short  ruff and the tier of `make test`     --rest  the tests that this tier leaves out
#   --area=WORD   only the test files of this area or with this word in their path, and no linter
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Hundreds of processes import the same files: these are compiled once, also where the environment
# has Python keep nothing, as that of many containers does.
unset PYTHONDONTWRITEBYTECODE

# A run of scripts/coverage.sh that was killed leaves this behind, and it slows every process.
rm -f .venv/lib/python*/site-packages/a0_tinymlaas_coverage.pth

part=all
tests=(-m "not slow" --junitxml=out/tests.xml)
for argument in "$@"; do
  case $argument in
    --all) exec scripts/test-all.sh ;;
    --lint) part=lint ;;
    --unit) part=unit tests+=(--skip-missing-tools tests/unit) ;;
    --short | --rest) part=${argument#--} tests+=("--tier=$part" "--junitxml=out/tests-$part.xml") ;;
    --area=*) part=area tests+=("$argument") ;;
    *) echo "test.sh: unknown argument $argument (--all, --lint, --unit, --short, --rest, --area=WORD)" >&2 && exit 2 ;;
  esac
done

step() {
  printf '== %s\n' "$*"
  "$@"
}

case $part in area | rest) exec scripts/pytest-parallel.sh "${tests[@]}" ;; esac

step .venv/bin/ruff check .
step .venv/bin/ruff format --check .
[ "$part" != short ] || exec scripts/pytest-parallel.sh "${tests[@]}" --durations=5

# The type checker takes longer than all the others: it runs beside them, and beside the first tests.
echo "== .venv/bin/mypy"
.venv/bin/mypy &
checker=$!
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
step .venv/bin/lint-imports --no-logo
step .venv/bin/lint-imports --no-logo --config tests/.importlinter
step .venv/bin/python -m scripts.variable_names
step .venv/bin/python scripts/schemas.py --check
step .venv/bin/python scripts/dashboards.py --check
if [ "$part" != unit ]; then # the reference pages describe all compilers
  step .venv/bin/python -m scripts.reference --check
  step scripts/docs_site.sh
fi
if [ "$part" = lint ]; then
  step .venv/bin/python -m deploy.check # else a test runs it
  wait "$checker"
  exit
fi
[ -n "$(jobs -rp)" ] || wait "$checker"
step scripts/pytest-parallel.sh "${tests[@]}"
wait "$checker" || { echo "test.sh: mypy has found errors; see above" >&2 && exit 1; }
