"""Measures a farm with its own RabbitMQ and S3 server, and compares the figures with their targets.

    python benchmarks/farm.py [--only NAME]... [--against COMMIT] [--json] [--seed N] [--jobs N]

Every time is shown with a reference from the same run, since it depends on the machine's speed. The
exit status is 1 if a target is missed. A full run takes about an hour on two cores.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import logging
import secrets
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.farm_figures import (
    capacity,
    cold,
    crowd,
    history,
    idle,
    memory,
    must_hold,
    network,
    over_http,
    overhead,
    scale,
    stored,
    watchers,
)
from benchmarks.farm_figures.side_by_side import side_by_side
from scripts import commits
from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import RunningFarm, farm
from tests.support.farms.measuring import endurance
from tests.support.farms.measuring.figure import Figure, table
from tests.support.stub_compiler import Stub, install
from tinymlaas.system import guardian
from tinymlaas.workers.compilers import registry

_POLICY = "waiting = 20000\n"


@contextlib.contextmanager
def _farm(
    workers: int, *pools: str, token: str = "", api: str = "", **more: str
) -> Iterator[tuple[RunningFarm, Stub]]:
    with guardian.scratch_folder("farm") as folder:
        stub = install(folder / "stub")
        (folder / "policy.toml").write_text(_POLICY)
        with farm(
            folder / "farm",
            pools or [stub.name],
            compilers=[stub.folder],
            workers=workers,
            keep_bucket=True,
            TINYMLAAS_POLICY=str(folder / "policy.toml"),
            TINYMLAAS_STATUS_TOKEN=token,
            TINYMLAAS_API_TOKENS=api,
            **{"TINYMLAAS_LOG_LEVEL": "WARNING"} | more,  # type: ignore[arg-type]
        ) as running:
            yield running, stub


def _at_a_desk(measure: Callable[[Desk, Stub], list[Figure]]) -> list[Figure]:
    with _farm(must_hold.WORKERS) as (running, stub):
        desk = Desk(running)
        try:
            return measure(desk, stub)
        finally:
            desk.close()


def _overhead() -> list[Figure]:
    with _farm(1) as (running, stub):
        return overhead.overhead(running, stub)


def _http() -> list[Figure]:
    with _farm(1, api=f"default={over_http.TOKEN}") as (running, _):
        return over_http.over_http(running)


def _history() -> list[Figure]:
    tokens = " ".join(f"{tenant}={history.token(tenant)}" for tenant in history.JOBS)
    with _farm(1, api=tokens) as (running, _):
        return history.history(running)


def _against(commit: str) -> list[Figure]:
    same = {"api": f"default={over_http.TOKEN}", "TINYMLAAS_LOG_LEVEL": "INFO"}
    with (
        commits.tree_of(commit) as tree,
        _farm(1, **same) as ours,
        _farm(1, **same, PYTHONPATH=str(tree)) as theirs,
    ):
        return side_by_side([ours, theirs], commit)


def _cold() -> list[Figure]:
    with _farm(1, cold.COMPILER) as (running, _):
        return cold.cold(running)


@contextlib.contextmanager
def _real_farm(*pools: str, schedulers: int = 1) -> Iterator[RunningFarm]:
    """Run a farm with default settings, and without the stub compiler."""
    with (
        guardian.scratch_folder("farm") as folder,
        farm(folder / "farm", pools, schedulers=schedulers) as running,
    ):
        yield running


def _on_default_farm(
    measure: Callable[[RunningFarm], list[Figure]], schedulers: int = 1
) -> list[Figure]:
    with _real_farm(*registry.list_compiler_names(()), schedulers=schedulers) as running:
        return measure(running)


def _native_capacity() -> list[Figure]:
    with _real_farm("native", schedulers=0) as running:
        return capacity.capacity(running, capacity.MIN_NATIVE_WORKERS)


def _scale() -> list[Figure]:
    with _real_farm(cold.COMPILER) as running:
        return scale.scale(running)


def _endurance(jobs: int) -> list[Figure]:
    with guardian.scratch_folder("farm") as folder:
        policy = folder / "policy.toml"
        policy.write_text(endurance.POLICY)
        with farm(
            folder / "farm", [cold.COMPILER], keep_bucket=True, TINYMLAAS_POLICY=str(policy)
        ) as running:
            return endurance.endurance(running, jobs)


def _takeover() -> list[Figure]:
    with _farm(must_hold.WORKERS) as (running, stub):
        return must_hold.takeover(running, stub)


def _memory() -> list[Figure]:
    with _farm(2) as (running, stub):
        return memory.waiting(running, stub)


def _watchers() -> list[Figure]:
    with _farm(1, token=crowd.TOKEN) as (running, stub):
        return watchers.watchers(running, stub)


def _measures(seed: int, jobs: int = endurance.FULL_JOBS) -> dict[str, Callable[[], list[Figure]]]:
    return {
        "overhead": _overhead,
        "stored": lambda: _on_default_farm(stored.stored),
        "capacity": lambda: _on_default_farm(capacity.capacity, schedulers=0),
        "capacity-native": _native_capacity,
        "scale": _scale,
        "endurance": lambda: _endurance(jobs),
        "http": _http,
        "history": _history,
        "cold": _cold,
        "fair": lambda: _at_a_desk(must_hold.fair),
        "merge": lambda: _at_a_desk(must_hold.merge),
        "cancel": lambda: _at_a_desk(must_hold.cancel),
        "malformed": lambda: _at_a_desk(must_hold.malformed),
        "distant": network.distant_store,
        "cut": network.cut_links,
        "takeover": _takeover,
        "memory": _memory,
        "watchers": _watchers,
        "idle": idle.idle,
        "chaos": lambda: must_hold.lost(seed),
    }


def main() -> int:
    """Measure and print; return the exit status."""
    logging.getLogger("pika").setLevel(logging.CRITICAL)  # servers are stopped on purpose
    seed = secrets.randbelow(10**6)
    known = _measures(seed)
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument(
        "--only",
        action="append",
        choices=known,
        metavar="NAME",
        help="of these: " + ", ".join(known),
    )
    parser.add_argument("--against", metavar="COMMIT", help="only compare cached jobs with it")
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument("--seed", type=int, default=seed, help="of chaos")
    parser.add_argument("--jobs", type=int, default=endurance.FULL_JOBS, help="of endurance")
    asked = parser.parse_args()
    figures = _against(asked.against) if asked.against else []
    for name in asked.only or (() if asked.against else known):
        print(f"measuring {name} …", file=sys.stderr, flush=True)
        with contextlib.redirect_stdout(sys.stderr):
            figures += _measures(asked.seed, asked.jobs)[name]()
    if asked.json:
        facts = [dataclasses.asdict(figure) | {"met": figure.met} for figure in figures]
        print(json.dumps({"figures": facts}, indent=2))
    else:
        print(table(figures))
    return 0 if all(figure.met for figure in figures) else 1


if __name__ == "__main__":
    sys.exit(main())
