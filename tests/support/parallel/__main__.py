"""`make durations`: records what the runs in this checkout, or the named files, have measured."""

import sys
from pathlib import Path

from tests.support.parallel import durations

for measured in [*map(Path, sys.argv[1:])] or [durations.MEASURED]:
    if not measured.exists():
        sys.exit(f"there is no {measured}: run `make test-full` or `make test-all` first")
    durations.update(Path.cwd(), durations.RECORDED, durations.read(measured))
print(f"updated {durations.RECORDED}")
