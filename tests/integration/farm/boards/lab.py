"""A farm with the pool `lab`, whose workers each own a simulated board with its own firmware."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, RunningFarm, farm
from tests.support.ports import reserve_port
from tests.support.probe.boards import qemu_board
from tests.support.project.project import DIGITS
from tests.support.waiting import until
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys

BOARD, MACHINE, POOL, TENANT = "nucleo-l4r5zi", "mps2-an386", "lab", "acme"


class Bench:
    """A board that can be unplugged, and its worker."""

    def __init__(self, running: RunningFarm, folder: Path, stack: contextlib.ExitStack) -> None:
        folder.mkdir()
        self._folder, self._stack = folder, stack
        self.board = stack.enter_context(qemu_board(folder, MACHINE, reserve_port()))
        options = ("--board", BOARD, "--gdb", self.board.gdb, "--tenant", TENANT)
        self.worker: FarmProcess = running.worker(POOL, *options)

    def plug_in(self) -> None:
        self.board = self._stack.enter_context(qemu_board(self._folder, MACHINE, self.board.port))

    def await_board(self, *, up: bool) -> None:
        until(lambda: metric(self.worker, "tinymlaas_board_up") == up)

    @property
    def busy(self) -> bool:
        return self.worker.get("/readyz")[1].startswith("busy")

    def modules(self, outcome: str) -> float | None:
        return metric(self.worker, "tinymlaas_board_modules_total", outcome)


def metric(process: FarmProcess, name: str, outcome: str = "") -> float | None:
    label = f'[^}}]*outcome="{outcome}"' if outcome else ""
    found = re.search(rf"^{name}{{{label}[^}}]*}} (\S+)", process.get("/metrics")[1], re.MULTILINE)
    return float(found[1]) if found else None


@contextlib.contextmanager
def lab(folder: Path, boards: int, policy: str = "") -> Iterator[tuple[Desk, list[Bench]]]:
    (folder / "policy.toml").write_text(policy)
    variables = {
        "TINYMLAAS_BOARD_POOLS": f"{POOL}={BOARD}",
        "TINYMLAAS_POLICY": str(folder / "policy.toml"),
    }
    # The boards outlive the farm, whose workers use them until they have drained.
    with contextlib.ExitStack() as stack, farm(folder / "farm", ["native"], **variables) as running:
        benches = [Bench(running, folder / f"board-{n}", stack) for n in range(boards)]
        with contextlib.closing(Desk(running)) as desk:
            for each in benches:
                each.await_board(up=True)
            yield desk, benches


def order(name: str, tenant: str = TENANT, **changes: object) -> CompileOrder:
    """Return an order to measure. Each `name` gives other modules."""
    model = Payload.of((DIGITS / "digits_int8.tflite").read_bytes(), tenant)
    asked = {"name": name, "board": BOARD, "compiler": "native", "measure": True}
    return CompileOrder(tenant=tenant, model=model, **asked | changes)


def chosen(end: JobEnd) -> CandidateReport:
    assert end.state is JobState.DONE, end.reasons
    return end.result.candidates[end.result.chosen]


def notes(desk: Desk, end: JobEnd) -> str:
    record = desk.farm.store.get(keys.job_result(end.tenant, end.job_id))
    return "\n".join(parse_stored(record, JobEnded).user_notes)
