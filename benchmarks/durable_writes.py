"""Compares jobs on a private farm with those on a private farm of another commit.

    python benchmarks/durable_writes.py [--against COMMIT] [--rounds N]

The default commit is 0.6.0, whose SeaweedFS flushes nothing. Unlike in `farm.py --against`, each
farm has its own store. The farms take turns, and the median of the rounds' ratios counts.
The exit status is 1 if a cold job takes more than 1.1 times as long.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.farm_figures import cold
from scripts import commits
from tests.integration.farm.processes.running_up import farm_up
from tests.support.farms.measuring.figure import Figure, table
from tests.support.farms.measuring.new_models import BOARD, fresh_model
from tinymlaas import HttpClient
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.system import guardian

_RELEASE_WITHOUT_FLUSHES = "58d50336e"
_MAX_COLD_RATIO = 1.1
_STORED_JOBS = 20


@contextlib.contextmanager
def _open_private_farm(tree: Path, state: Path) -> Iterator[HttpClient]:
    variables = {"PYTHONPATH": str(tree), "XDG_CACHE_HOME": f"{state}-cache"}
    arguments = ("--private", "--pool", cold.COMPILER)
    with farm_up(state, *arguments, variables=variables, folder=tree) as farm:
        url, token = (farm.env[f"TINYMLAAS_API_{name}"] for name in ("URL", "TOKEN"))
        with HttpClient(url, token) as client:
            yield client


def _time_job(client: HttpClient, model: bytes) -> float:
    start_time = time.perf_counter()
    job = client.submit(model, BOARD, name="digits", compiler=cold.COMPILER)
    if (status := job.result(600)).status is not JobState.DONE:
        raise AssertionError(f"a job ended {status.status}: {status.reasons}")
    return time.perf_counter() - start_time


def _time_round(client: HttpClient, number: int) -> dict[str, float]:
    model = fresh_model(number)
    return {
        "a cold job of the digits": _time_job(client, model),
        "a stored result": statistics.median(_time_job(client, model) for _ in range(_STORED_JOBS)),
    }


def _compare(clients: list[HttpClient], rounds: int, commit: str) -> list[Figure]:
    """Return the times of the first client's farm over those of the second, which is `commit`."""
    for client in clients:
        _time_round(client, 0)  # the first job also pays for imports
    timings = []
    for number in range(1, rounds + 1):
        order = -1 if number % 2 else 1
        timings.append([_time_round(client, number) for client in clients[::order]][::order])
    figures = []
    for name in timings[0][0]:
        ratios = [ours[name] / theirs[name] for ours, theirs in timings]
        medians = [statistics.median(pair[side][name] for pair in timings) for side in (0, 1)]
        beside = (
            f"{medians[0]:.3f} s, {medians[1]:.3f} s; rounds {min(ratios):.2f} to {max(ratios):.2f}"
        )
        limit = _MAX_COLD_RATIO if "cold" in name else None
        label, ratio = f"{name}, over {commit}'s", statistics.median(ratios)
        figures.append(Figure("durable", label, ratio, "x", most=limit, beside=beside))
    return figures


def main() -> int:
    """Measure and print; return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--against", default=_RELEASE_WITHOUT_FLUSHES, metavar="COMMIT")
    parser.add_argument("--rounds", type=int, default=10, metavar="N")
    options = parser.parse_args()
    with (
        guardian.scratch_folder("durable") as folder,
        commits.tree_of(options.against) as other_tree,
    ):
        os.environ["TINYMLAAS_KEYS"] = str(folder / "client-keys")
        with (
            _open_private_farm(cold.ROOT, folder / "ours") as our_client,
            _open_private_farm(other_tree, folder / "theirs") as their_client,
        ):
            figures = _compare([our_client, their_client], options.rounds, options.against)
    print(table(figures))
    return 0 if all(figure.met for figure in figures) else 1


if __name__ == "__main__":
    sys.exit(main())
