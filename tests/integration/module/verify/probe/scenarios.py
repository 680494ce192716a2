"""What must hold behind every debug server. Each scenario ends with the firmware running."""

from __future__ import annotations

import contextlib
import signal
import struct
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace

import pytest

from tests.integration.module.verify.probe.images import COUNT, FAIL, FAULT, HANG, SMASH_STUB, order
from tests.support.probe.boards import SimulatedBoard
from tinymlaas.contract.progress import Silent
from tinymlaas.module.image import Image
from tinymlaas.module.verify.probe.board import BoardRun, ProbedBoard
from tinymlaas.module.verify.probe.connection import ProbeSetup, connect
from tinymlaas.module.verify.probe.errors import BoardNeedsReset, ModuleFailed


class Later(Silent):
    """Calls `action` in another thread, shortly after the first inference has begun."""

    def __init__(self, action) -> None:
        self.timer = threading.Timer(0.5, action)

    def stage(self, who: str, what: str) -> None:
        if what == "timing the first sample":
            self.timer.start()


@dataclass(frozen=True)
class Bench:
    """A board, the way to it, and `images.known_image` for it."""

    simulated: SimulatedBoard
    connection: ProbeSetup
    image: Image

    @contextlib.contextmanager
    def connected(self, timeout: float = 120) -> Iterator[ProbedBoard]:
        profile = self.simulated.profile
        with connect(self.connection, profile.capability_class(), profile) as board:
            board.timeout = timeout
            yield board

    def with_connection(self, **changes) -> Bench:
        return replace(self, connection=replace(self.connection, **changes))

    def assert_unharmed(self) -> None:
        self.simulated.assert_unharmed(restarted=self.connection.flash)

    def success(self, loops: int = 1000) -> BoardRun:
        with self.connected() as board:
            ran = board.run(self.image, [order(COUNT, loops), order(COUNT, 10)])
        assert ran.outputs == ((struct.pack("<I", loops + 1),), (struct.pack("<I", 11),))
        self.assert_unharmed()
        return ran

    def failures(self, *, fault: bool = True) -> None:
        """A fault, an error, a hang, and a module that writes over our own code."""
        with self.connected() as board:
            if fault:
                with pytest.raises(
                    ModuleFailed, match=r"took an? [a-z ]+ at \w+ \(offset 0x1\w\w "
                ):
                    board.run(self.image, [order(COUNT), order(FAULT)])
            with pytest.raises(ModuleFailed, match="returned the error 7"):
                board.run(self.image, [order(FAIL)])
            board.timeout = 0.5
            for what in (HANG, SMASH_STUB):
                with pytest.raises(ModuleFailed, match=r"still running at 0x.* raise --timeout"):
                    board.run(self.image, [order(what, 0)])
        self.assert_unharmed()

    def ctrl_c(self) -> None:
        progress = Later(lambda: signal.raise_signal(signal.SIGINT))
        former = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            with pytest.raises(KeyboardInterrupt), self.connected() as board:
                board.run(self.image, [order(HANG)], progress=progress)
        finally:
            progress.timer.cancel()
            signal.signal(signal.SIGINT, former)
        self.assert_unharmed()

    def killed_server(self, kill) -> None:
        with pytest.raises(BoardNeedsReset, match="reset the board"), self.connected() as board:
            board.run(self.image, [order(HANG)], progress=Later(kill))
