"""Runs a worker that owns a real board: ``python -m tinymlaas.workers --pool lab --board …``.

It consumes its pool's queue only while the board answers. The unacknowledged task is the only lock
on the board, so none is left behind by a worker that dies.
"""

from __future__ import annotations

import argparse
import threading
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.board_times import PROTOCOL
from tinymlaas.farm.connections import Services
from tinymlaas.farm.environment import Environment
from tinymlaas.farm.signals import Stop
from tinymlaas.farm.worker_process import LIMITS, WorkerProcess
from tinymlaas.module.signing.result_keys import WorkerResultSigner
from tinymlaas.storage import rights
from tinymlaas.system.observability.logs import get_logger
from tinymlaas.system.observability.metrics.worker import BoardMetrics
from tinymlaas.system.settings import valid_tenant
from tinymlaas.targets import catalog
from tinymlaas.workers.tasks.pool_worker import BaseWorker, Outbox, WorkerIdentity

if TYPE_CHECKING:  # other workers need not load the probe's code
    from tinymlaas.workers.boards.owned_board import OwnedBoard

_CHECK_SECONDS = 60.0  # between two checks of an idle board, each of which halts its firmware
_RECHECK_SECONDS = 5.0  # while it does not work
_log = get_logger(__name__)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of a worker that owns a board."""
    add = parser.add_argument_group("a worker that owns a board").add_argument
    add("--board", metavar="NAME", help="the board's name, or its profile as FILE.toml")
    add("--tenant", action="append", metavar="NAME", help="who may use the board; repeatable")
    add("--gdb", metavar="HOST:PORT", help="reach the board through this GDB server")
    add(
        "--probe",
        nargs="?",
        const="",
        metavar="SERIAL",
        help="reach the board through pyOCD or OpenOCD, and the probe with this serial number",
    )
    add(
        "--probe-target",
        action="append",
        metavar="NAME",
        help="pyOCD's target, or one of OpenOCD's .cfg files; repeatable",
    )
    add("--flash", action="store_true", help="run modules from free flash, not from RAM")
    add("--flash-range", metavar="START:END", help="with --flash: borrow only this flash")
    add(
        "--firmware",
        type=Path,
        metavar="FILE",
        help="the firmware's ELF or map file, to find free memory",
    )


def board_from_arguments(options: argparse.Namespace) -> OwnedBoard | None:
    """Return the board that the command line describes, or None if it has no board options.

    Raises:
        Rejection: they are incomplete or malformed, or there is no such board.
    """
    # The ways to reach the board that were given. Exactly one is needed.
    links = [link for link in (options.gdb, options.probe) if link is not None]
    has_memory_option = options.flash or options.flash_range or options.firmware
    if not (links or options.board or options.tenant or options.probe_target or has_memory_option):
        return None
    names = [
        name
        for tenant_list in options.tenant or ()
        for name in tenant_list.split(",")
        if name.strip()
    ]
    mistakes = {
        "name the board with --board": not options.board,
        "give either --probe or --gdb HOST:PORT": len(links) != 1,
        "name the tenants whose code may run on the board with --tenant": not names,
        "--flash-range needs --flash": options.flash_range is not None and not options.flash,
    }
    if any(mistakes.values()):
        raise UsageError(*(reason for reason, lacks in mistakes.items() if lacks))
    from tinymlaas.module.verify.probe.connection import ProbeSetup, parse_flash_range
    from tinymlaas.module.verify.probe.firmware_layout import read_firmware_layout
    from tinymlaas.workers.boards.owned_board import OwnedBoard

    connection = ProbeSetup(
        gdb=options.gdb,
        probe_id=options.probe or None,
        targets=tuple(options.probe_target or ()),
        flash=options.flash,
        flash_range=None if options.flash_range is None else parse_flash_range(options.flash_range),
        firmware=None if options.firmware is None else read_firmware_layout(options.firmware),
        warn=_log.warning,
    )
    tenants = [valid_tenant(name.strip(), "--tenant") for name in names]
    profile = catalog.get(options.board)
    board = OwnedBoard(profile, connection, tenants)
    _log.warning(connection.safety_warning(profile.capability_class(), profile))
    return board


class BoardWorkerProcess(WorkerProcess):
    """A worker with a board. It needs no compiler, no sandbox and no signer."""

    def __init__(self, environment: Environment, pool: str, stop: Stop, board: OwnedBoard) -> None:
        """Connect to the farm, and begin to check the board.

        Raises:
            TinymlaasError: the farm's keyring cannot be used, or a service refuses us.
        """
        from tinymlaas.workers.boards.images import trusted_pool_keys

        for remark in trusted_pool_keys(environment.own).remarks:
            _log.warning(remark)
        super().__init__(environment, pool, stop)
        self._board = board
        board.problem = "the worker is starting"
        self._board_metrics = BoardMetrics(self._metrics, pool, lambda: board.offer)
        self._connect(rights.for_board_pool(pool))
        threading.Thread(target=self._check_board_periodically, name="board", daemon=True).start()

    def _make_pool_worker(self, services: Services, outbox: Outbox) -> BaseWorker:
        from tinymlaas.workers.boards.board_worker import BoardWorker
        from tinymlaas.workers.boards.images import fetch_signed_image

        # The worker gets only signed images. It has no signer of its own.
        return BoardWorker(
            identity=WorkerIdentity(self._pool_name, self._name, PROTOCOL),
            board=self._board,
            images=lambda store: partial(fetch_signed_image, store, self._environment.own),
            store=self._store,
            outbox=outbox,
            limits=LIMITS,
            count=self._board_metrics.count_module,
            authenticate=WorkerResultSigner(
                self._pool_name, None, self._environment.own
            ).authenticate,
            trace=self._tracer.trace_task,
            store_health=self._store_health,
        )

    def _check_board_periodically(self) -> None:
        """Check the board on a thread of its own, since a probe may take long to answer."""
        logged_problem = self._board.problem
        while not self._stop.stop_requested:
            pause = _CHECK_SECONDS if self._board.problem is None else _RECHECK_SECONDS
            if self._idle and time.monotonic() - self._board.used_at >= pause:
                self._check_board()
            if (problem := self._board.problem) != logged_problem:
                logged_problem = problem
                if problem is None:
                    _log.info("the board works", clock_hz=self._board.offer.clock_hz)
                else:
                    _log.warning("the board does not work", reason=problem)
            self._stop.wait(1.0)

    def _check_board(self) -> None:
        try:
            self._board.run_self_test()
        except Exception:
            _log.exception("internal error in the check of the board")
            self._board.problem = "its check has failed; the worker's log says why"

    def _reason_to_pause(self) -> str | None:
        return self._board.problem and f"its board ({self._board.problem})"

    def _do_maintenance(self, *, heartbeat: bool) -> None:
        """Do no periodic maintenance, because a separate thread already checks the board."""

    def _close(self) -> None:
        self._board.close()

    def announce_stop_and_die(self) -> None:
        """Restore the board so that its firmware continues, then stop the worker at once."""
        self._board.close()
        super().announce_stop_and_die()
