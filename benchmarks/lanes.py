"""Times a small new model on a default farm: alone, and while five trainings are queued.

    python benchmarks/lanes.py [--times N] [--pool NAME[=N]]...

The trainings are another tenant's. The small model is inspected, quantised and built. It is timed
alone before and after the trainings, so that a change in the machine's load counts on both sides.
The exit status is 1 if it takes more than twice as long beside them. `--pool prepare=1 --pool
native` shows a farm that has no worker for short tasks. A run takes several minutes.
"""

from __future__ import annotations

import argparse
import shlex
import statistics
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.integration.farm.processes.running_up import farm_up
from tests.support.farms.lanes import PATIENCE_SECONDS, is_training, queue_trainings, time_new_model
from tinymlaas import HttpClient
from tinymlaas.system import guardian

MAX_RATIO = 2.0


def connect(env_file: Path) -> HttpClient:
    """Return a client for the tenant of one of the farm's files of variables."""
    words = (shlex.split(line)[1] for line in env_file.read_text().splitlines())
    variables = dict(word.split("=", 1) for word in words)
    return HttpClient(variables["TINYMLAAS_API_URL"], variables["TINYMLAAS_API_TOKEN"])


def main() -> int:
    """Measure, print the figures, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--times", type=int, default=3, help="small models for each median")
    parser.add_argument("--pool", action="append", default=[], help="as for `farm up`")
    asked = parser.parse_args()
    options = ["--private", "--tenant=small", "--tenant=large"]
    options += [f"--pool={pool}" for pool in asked.pool]
    with (
        guardian.scratch_folder("lanes") as folder,
        farm_up(folder / "farm", *options, variables={}) as up,
    ):
        small = connect(up.state / "env")
        large = connect(up.state / "large.env")

        def measure(times: int) -> list[float]:
            return [time_new_model(small, folder) for _ in range(times)]

        measure(2)  # each worker's first task also pays for imports
        alone = measure(asked.times)
        trainings = queue_trainings(large, folder)
        beside = measure(asked.times)
        left = sum(map(is_training, trainings))
        for job in trainings:
            job.cancel()
        for job in trainings:
            job.result(timeout=PATIENCE_SECONDS)
        alone += measure(asked.times)
    ratio = statistics.median(beside) / statistics.median(alone)
    for name, times in (("alone", alone), ("beside the trainings", beside)):
        print(f"{name}: {', '.join(f'{each:.1f}' for each in times)} s")
    print(f"ratio of the medians: {ratio:.2f} (at most {MAX_RATIO:g}); {left} trainings were left")
    return 0 if ratio <= MAX_RATIO and left else 1


if __name__ == "__main__":
    sys.exit(main())
