"""Measures a new TFLM worker's first job: ``python benchmarks/new_worker.py FIRST SECOND``.

Two workers with empty caches, one after the other, each build one of two models with the same
operators. ``TINYMLAAS_TFLM_ROOT`` names the tree. The times of single files are sampled, so they
lack the last fraction of a second.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from benchmarks.sizing import read_processor_seconds
from tests.integration.farm.processes.running_up import family
from tests.support import processes
from tests.support.farm import RunningFarm, farm, stop
from tinymlaas import Client
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.system import guardian
from tinymlaas.system.observability import process_tree

_SAMPLE_SECONDS = 0.5
_SAMPLES_PER_STATUS = 10
_JOBS = 3  # on a busy machine a build exceeds its time limit, and the next goes on from there
_COMPILED_SOURCE = re.compile(r"/cc1(?:plus)? .* src/(\S+\.(?:c|cc|cpp)) ")


def main() -> None:
    """Print each worker's processor time, and that of each file that it compiles."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path, nargs=2)
    parser.add_argument("--compiler", default="tflm/cmsis-nn")
    asked = parser.parse_args()
    trees: dict[str, Any] = {
        name: value
        for name, value in os.environ.items()
        if re.fullmatch(r"TINYMLAAS_\w+_ROOT", name)
    }
    with (
        guardian.scratch_folder("new-worker") as folder,
        farm(folder, ["tflm"], workers=0, **trees) as running,
    ):
        running.worker("prepare")
        os.environ.update(running.environment)
        first, second = (_measure_new_worker(running, each, asked.compiler) for each in asked.model)
    print(f"the second worker takes {second / first:.1%} of the first one's processor time")


def _measure_new_worker(running: RunningFarm, model: Path, compiler: str) -> float:
    """Start a worker with an empty cache; return its processor seconds for building `model`."""
    cache = running.folder / f"cache-{len(running.processes())}"
    worker = running.worker("tflm", XDG_CACHE_HOME=str(cache))
    running.await_ready()
    add_folder_keys(Path(running.environment["TINYMLAAS_KEYS"]))
    before = read_processor_seconds(worker)
    files: dict[str, dict[int, float]] = defaultdict(dict)
    with Client() as client:
        for _ in range(_JOBS):
            job = client.submit(model, "nucleo-l4r5zi", compiler=compiler)
            while not (status := job.status()).final:
                _sample_compilers(worker.pid or 0, files)
            if status.status != "failed":
                break
    seconds = read_processor_seconds(worker) - before
    stop([worker])
    for name, runs in sorted(files.items(), key=lambda item: -sum(item[1].values())):
        print(f"{sum(runs.values()):6.1f} s  {len(runs)} runs  {name}")
    print(f"{model.name}: {status.status} in {seconds:.1f} s", *status.reasons, flush=True)
    return seconds


def _sample_compilers(worker: int, files: dict[str, dict[int, float]]) -> None:
    """For some seconds, note the processor time of each C compiler by its source and process."""
    for _ in range(_SAMPLES_PER_STATUS):
        for pid in family(worker):
            source = _COMPILED_SOURCE.search(processes.command_line(pid))
            if source and (seconds := process_tree.processor_seconds(pid)):
                files[source[1]][pid] = seconds
        time.sleep(_SAMPLE_SECONDS)


if __name__ == "__main__":
    main()
