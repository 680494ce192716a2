"""A pytest plugin that runs test files in several processes: ``pytest --processes=4``.

Each process imports only the files that it runs; with pytest-xdist each would import all of them.

- `listing` finds the test files without importing them.
- `durations` estimates how long each file takes, and `schedule` decides who runs it and when.
- `controller` hands out the files and reports the results, and `worker` runs them.
- `journal` lets an interrupted run go on.
"""

from __future__ import annotations

import argparse
import re
from pathlib import Path

import pytest

from tests.support.parallel.controller import Controller
from tests.support.parallel.listing import Listing
from tests.support.parallel.worker import Worker


def _parse_shard(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"expected a part such as 2/6, not {text}")
    return int(found[1]), int(found[2])


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("parallel", "running test files in several processes").addoption
    add("--processes", type=int, default=0, metavar="N", help="run the files in N processes")
    add("--area", metavar="WORD", help="run an area, and the files with this word in their path")
    add("--shard", type=_parse_shard, metavar="K/N", help="run the Kth of N equally long parts")
    add("--resume", type=Path, metavar="FILE", help="note passed files there; do not repeat them")
    add("--controller-fd", type=int, help=argparse.SUPPRESS)


def is_worker(config: pytest.Config) -> bool:
    """Return whether this process runs tests for a controller."""
    return config.option.controller_fd is not None


def pytest_configure(config: pytest.Config) -> None:
    option = config.option
    if option.processes < 1:
        if option.area or option.shard or option.resume:
            raise pytest.UsageError("--area, --shard and --resume need --processes")
        return
    if option.collectonly or option.usepdb or any("::" in word for word in config.args):
        raise pytest.UsageError(
            "--processes runs whole files: leave it out for one test, --collect-only or --pdb"
        )
    listing = Listing()
    role = Worker if is_worker(config) else Controller
    config.pluginmanager.register(listing)
    config.pluginmanager.register(role(config, listing.files))
