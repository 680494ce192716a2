#!/usr/bin/env bash
# Run the named shards of the whole test suite, or all of them. A failed shard does not stop the others.
#   scripts/test-all.sh [lint | tests | K/N | rabbitmq4]...
# K/N is the Kth of N equally long parts of `tests`.
# With AREA=WORD only the test files of this area (tests/tiers.py) or with this word in their path run.
# With EVERY_COMBINATION=1 the test matrices are not thinned out.
# After an interruption or a failure, the same command on the same code skips the files that passed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
unset PYTHONDONTWRITEBYTECODE # as in test.sh
trap 'exit 130' INT           # pytest handles Ctrl-C, so bash would go on with the next shard

journals=()

run_tests() {
  local name=out/test-all/${shard/\//-of-}${AREA:+-${AREA//\//-}}
  journals+=("$name.jsonl")
  scripts/pytest-parallel.sh --resume="$name.jsonl" --junitxml="$name.xml" \
    ${AREA:+"--area=$AREA"} ${EVERY_COMBINATION:+--every-combination} "$@"
}

run_shard() {
  case $shard in
    lint) scripts/test.sh --lint ;;
    tests) run_tests ;;
    rabbitmq4) # Debian ships RabbitMQ 3, and a farm must work with version 4 too.
      local server
      server=$(scripts/rabbitmq4.sh out/rabbitmq4) &&
        TINYMLAAS_RABBITMQ_SERVER=$server run_tests \
          tests/integration/{broker,client/amqp,farm/jobs,farm/rights,scheduler/test_farm_promises.py}
      ;;
    *) run_tests --shard="$shard" ;;
  esac
}

[ $# -gt 0 ] || [ -z "${AREA:-}" ] || set -- tests
[ $# -gt 0 ] || set -- lint tests rabbitmq4
for shard; do
  [[ $shard =~ ^(lint|tests|rabbitmq4|[0-9]+/[0-9]+)$ ]] || {
    echo "test-all.sh: there is no shard $shard; choose lint, tests, a part such as 2/6, or rabbitmq4;" \
      "to select files by their path, use AREA" >&2
    exit 2
  }
done

status=0
summary=()
for shard; do
  echo "== shard $shard"
  began=$SECONDS
  outcome=passed
  run_shard || outcome=FAILED status=1
  summary+=("== shard $shard $outcome after $((SECONDS - began)) s")
done
echo "== commit $(git describe --always --dirty 2>/dev/null || echo unknown)"
printf '%s\n' "${summary[@]}"
[ $status != 0 ] || rm -f "${journals[@]}"
exit $status
