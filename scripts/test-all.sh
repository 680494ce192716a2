#!/usr/bin/env bash
# Run the named shards of the whole test suite, or all of them. A failed shard does not stop the others.
#   scripts/test-all.sh [SHARD...]        scripts/test-all.sh --list
# With EVERY_COMBINATION=1 the test matrices are not thinned out.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
unset PYTHONDONTWRITEBYTECODE # as in test.sh

readonly SHARDS=(quick deploy farm vendors compiler commands rabbitmq4)
# The slow tests of each shard. The shard `commands` has all others, so that none can be forgotten.
declare -rA FOLDERS=(
  [deploy]=tests/integration/deploy
  [farm]=$(echo tests/integration/{broker,client,devices,farm,observability,web,webhooks} tests/security)
  [vendors]=$(echo tests/{integration,unit}/workers)
  [compiler]=$(echo tests/{integration,unit}/{compiler,graph})
)

slow_tests() {
  .venv/bin/pytest -n 4 --durations=25 -m slow ${EVERY_COMBINATION:+--every-combination} "$@"
}

# shellcheck disable=SC2086,SC2046,SC2048 # the lists of folders are meant to be split into words
run() {
  case $1 in
    quick) scripts/test.sh ;;
    commands) slow_tests $(printf -- '--ignore=%s ' ${FOLDERS[*]}) ;;
    slow) slow_tests ;;
    rabbitmq4) # Debian ships RabbitMQ 3, and a farm must work with version 4 too.
      local server
      server=$(scripts/rabbitmq4.sh out/rabbitmq4) &&
        TINYMLAAS_RABBITMQ_SERVER=$server .venv/bin/pytest -n 3 \
          tests/integration/{broker,client/amqp,farm/jobs,farm/rights}
      ;;
    *) slow_tests ${FOLDERS[$1]} ;;
  esac
}

[ "${1:-}" != --list ] || { printf '%s\n' "${SHARDS[@]}" && exit; }
# On one machine the slow shards run together, so that tests that wait overlap those that compute.
[ $# -gt 0 ] || set -- quick slow rabbitmq4
for shard; do
  [[ " ${SHARDS[*]} slow " == *" $shard "* ]] ||
    { echo "test-all.sh: there is no shard $shard; choose from ${SHARDS[*]}, or slow" >&2 && exit 2; }
done

status=0
for shard; do
  echo "== shard $shard"
  began=$SECONDS outcome=passed
  run "$shard" || outcome=FAILED status=1
  echo "== shard $shard $outcome after $((SECONDS - began)) s"
done
exit $status
