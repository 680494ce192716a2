#!/usr/bin/env bash
# Run pytest with these arguments in as many processes as suit this machine, or in $PROCESSES.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Two more processes than processors, since many tests wait for a broker, a drain or a lease.
# Each has its own libraries and servers in memory, so there are at most five by default.
processes=$(($(nproc) + 2))
exec .venv/bin/pytest -q --processes="${PROCESSES:-$((processes < 5 ? processes : 5))}" --durations=25 "$@"
