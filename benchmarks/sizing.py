"""Measures what a job costs a pool's worker: ``python benchmarks/sizing.py MODEL…``.

A farm with one worker for each pool compiles each model. Processor seconds are the worker's own
metric, with all its children; other work on the machine hardly changes them. Memory is the largest
sum of their proportional set sizes in samples taken at intervals, so a short peak may be missed.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.farm import FarmProcess, farm
from tinymlaas import Client
from tinymlaas.system import guardian
from tinymlaas.system.observability import process_tree

_LOOK_SECONDS = 0.25
_MIB = 1 << 20


def main() -> int:
    """Print a table; return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path, nargs="+")
    parser.add_argument("--pool", action="append", help="a compiler, or one as in tvm/alone")
    parser.add_argument("--board", default="nucleo-l4r5zi")
    asked = parser.parse_args()
    compilers = asked.pool or ["native", "tvm/alone"]
    pools = [each.partition("/")[0] for each in compilers]
    trees: dict[str, Any] = {
        n: v for n, v in os.environ.items() if re.fullmatch(r"TINYMLAAS_\w+_ROOT", n)
    }
    print("| pool | model | processor s a job | jobs/h per core | largest MiB | idle MiB |")
    print("|---|---|---|---|---|---|")
    with guardian.scratch_folder("sizing") as folder, farm(folder, pools, **trees) as running:
        os.environ.update(running.environment)
        with Client() as client:
            for compiler, pool in zip(compilers, pools, strict=True):
                for model in asked.model:
                    cells = _job(client, running.workers[pool][0], compiler, model, asked.board)
                    print(f"| {compiler} | {model.stem} | {cells} |", flush=True)
    return 0


def _job(client: Client, worker: FarmProcess, compiler: str, model: Path, board: str) -> str:
    before = read_processor_seconds(worker)
    most = 0
    job = client.submit(model, board, compiler=compiler)
    while not (status := job.status()).final:
        for _ in range(4):
            most = max(most, _memory(worker))
            time.sleep(_LOOK_SECONDS)
    if status.status != "done":
        return f"{status.status} | | |"
    seconds = read_processor_seconds(worker) - before
    return (
        f"{seconds:.1f} | {3600 / seconds:.0f} | {most / _MIB:.0f} | {_memory(worker) / _MIB:.0f}"
    )


def read_processor_seconds(worker: FarmProcess) -> float:
    """Return the processor seconds of a worker with all its children, by its own metric."""
    page = worker.get("/metrics")[1]
    return float(re.findall(r"^tinymlaas_worker_cpu_seconds_total\S* (\S+)", page, re.M)[0])


def _memory(worker: FarmProcess) -> int:
    return process_tree.memory_bytes(worker.pid) if worker.pid else 0


if __name__ == "__main__":
    sys.exit(main())
