"""Measures what the farm adds to a job that it must compile, compared with one local process."""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from pathlib import Path

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected
from tests.support.farms.measuring.new_models import BOARD, MODEL, fresh_model
from tinymlaas.contract.job.order import CompileOrder, Payload

ROOT = Path(__file__).parents[2]
COMPILER = "native"
_TIMES = 5
_MAX_OVERHEAD_PERCENT = 10.0


def cold(farm: RunningFarm) -> list[Figure]:
    """Compile new models alternately in this process and on the farm."""
    here = []
    there = []
    with connected(farm.amqp_url, farm.names) as client, tempfile.TemporaryDirectory() as folder:
        local = _Local(Path(folder))
        for number in range(_TIMES + 1):
            mine = local.compile(fresh_model(2 * number))
            theirs = _job(client, fresh_model(2 * number + 1))
            if number:  # the first compile also pays for imports
                here.append(mine)
                there.append(theirs)
    ours = statistics.median(there)
    alone = statistics.median(here)
    beside = f"{ours:.2f} s on the farm, {alone:.2f} s in one process (medians of {_TIMES})"
    percent = (ours / alone - 1) * 100
    return [
        Figure(
            "cold",
            f"digits by {COMPILER}",
            percent,
            "% more",
            most=_MAX_OVERHEAD_PERCENT,
            beside=beside,
        )
    ]


def _job(client: Client, data: bytes) -> float:
    payload = Payload.of(data, "a", MODEL.name)
    order = CompileOrder(tenant="a", name="digits", model=payload, board=BOARD, compiler=COMPILER)
    sent = client.submit(order)
    client.await_ended(len(client.jobs))
    if sent.state != "done":
        raise AssertionError(f"a cold job ended {sent.state}")
    return sent.seconds


class _Local:
    """`tinymlaas compile` in this process, which imports everything at the first call."""

    def __init__(self, folder: Path) -> None:
        from tinymlaas.system.settings import KEYS_VARIABLE, STORE_VARIABLE, from_environment

        self._folder = folder
        self._settings = from_environment(
            {**os.environ, STORE_VARIABLE: str(folder / "store"), KEYS_VARIABLE: str(folder)}
        )

    def compile(self, data: bytes) -> float:
        from tinymlaas.client.workflows.compilation import compile_here
        from tinymlaas.contract.requests.options import Options
        from tinymlaas.contract.results.report import ResultStatus

        path = self._folder / MODEL.name
        out = self._folder / "out"
        path.write_bytes(data)
        out.mkdir(exist_ok=True)
        began = time.perf_counter()
        asked = Options(compiler=COMPILER)
        answer = compile_here(path, BOARD, out, asked, settings=self._settings)
        taken = time.perf_counter() - began
        if answer.result.status is not ResultStatus.DONE:
            raise AssertionError(f"the compile ended {answer.result.status}")
        return taken
