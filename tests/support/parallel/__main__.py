"""`make durations`: records what the runs in this checkout, or the named files, have measured."""

import sys
from pathlib import Path

from tests.support.parallel import budgets, durations

for measured in [*map(Path, sys.argv[1:])] or [durations.MEASURED]:
    if not measured.exists():
        sys.exit(f"there is no {measured}: run `make test-full` or `make test-all` first")
    durations.update(Path.cwd(), durations.RECORDED, durations.read(measured))
print(f"updated {durations.RECORDED}")

totals = budgets.add_up(durations.read(durations.RECORDED))
for budget in totals:
    print(f"{budget.name:12}{budget.minutes:5.1f} of {budget.max_minutes} minutes")
if exceeded := [budget.name for budget in totals if budget.is_exceeded]:
    sys.exit(f"too long: {', '.join(exceeded)}. Make its tests cheaper, or change tests/tiers.py")
