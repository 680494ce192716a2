"""The real agent and the real server go on with a package where it was interrupted."""

from __future__ import annotations

import random
import threading
from pathlib import Path

import pytest
from aiocoap import Message

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.lines import Line, relay
from tinymlaas.contract.fleets.rollout_order import RolloutPlan

BYTES = 40_000


class Link:
    """Counts the bytes of packages that reach the device, and breaks after three quarters."""

    def __init__(self) -> None:
        self.blocks: dict[int, int] = {}  # by message id, since a block may be sent again
        self.broken, self.mended = threading.Event(), threading.Event()

    def passes(self, data: bytes) -> bool:
        message = Message.decode(data)
        if message.opt.block1 is not None or message.opt.block2 is not None:
            if sum(self.blocks.values()) > 0.75 * BYTES and not self.mended.is_set():
                self.broken.set()
                return False
            self.blocks[message.mid] = len(message.payload)
        return True


@pytest.mark.parametrize(
    ("what", "delivery", "restarted"),
    [
        ("module", "push", "device"),
        pytest.param("module", "pull", "device", marks=pytest.mark.slow),
        pytest.param("module", "push", "server", marks=pytest.mark.slow),
        pytest.param("module", "pull", "server", marks=pytest.mark.slow),
        pytest.param("firmware", "push", "server", marks=pytest.mark.slow),
    ],
)
def test_resumed_transfer_resends_little_data(
    site: Site, simulator: Path, what: str, delivery: str, restarted: str
) -> None:
    link, filling = Link(), random.Random(0).randbytes(BYTES)
    site.fleet.label(["sim-1"], {"delivery": delivery})
    line = Line(site.port)
    with line.socket, relay(line, link.passes) as port:
        with site.devices(simulator, 1, port=port):
            if what == "module":
                made = images.make(site.folder / "module")
                file = images.signed(made, site.signer, content=made.content + filling)
                rollout = site.start(file)
            else:
                rollout = site.fleet.start_firmware(file := filling, RolloutPlan()).rollout_id
            site.until(link.broken.is_set)
            if restarted == "server":
                site.until(lambda: site.fleet.status(rollout).progress["sim-1"].answered)
                site.server.kill()
                link.mended.set()
                site.restart()
                site.end(rollout)
        link.mended.set()
        with site.devices(simulator, 1, port=port):
            assert site.end(rollout).devices.done == 1
    assert len(file) <= sum(link.blocks.values()) < 1.15 * len(file)
