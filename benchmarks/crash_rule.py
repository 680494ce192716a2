"""What the agent's rule for crashes costs a product, beside the agents of 0.5.0 and 0.6.0.

    python benchmarks/crash_rule.py [--rounds 1000] [--devices 1] [--all]

Each product is a routine of the firmware, a port, and a new module that may hang. It prints exact
counts of lost answers, hangs, erases or writes of flash, and devices that end with the previous
module: in sum, and for each product in which today's agent is worse than both others. It needs the
history of this checkout.
"""

from __future__ import annotations

import argparse
import ctypes
import itertools
import os
import random
import struct
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.integration.devices.lives.dependent_firmware import HANG_SHARES, ROUTINES, Player
from tests.integration.devices.lives.device import Action, Device, list_chips
from tests.integration.devices.lives.life import PRESSURE
from tests.integration.devices.lives.product import Product

RELEASES = {"0.5.0": "3a27a91fb", "0.6.0": "58d50336e"}
PORTS = {
    "plain": {},
    "crashed": {"knows_crashes": 1},
    "woke": {"knows_wakes": 1},
    "crashed, woke": {"knows_crashes": 1, "knows_wakes": 1},
}
SUBJECTS = {"untested update": 3, "update": 3, "only module": 2}  # with the new module's version
COUNTS = ("lost answers", "hangs", "writes", "previous module")


def make_device(product: Product, firmware: ctypes.CDLL, port: str, subject: str) -> Device:
    """Return a device that has the `subject` on trial, or an untested update before its test."""
    version = SUBJECTS[subject]
    device = Device(firmware, list_chips()["nucleo-l4r5zi"], seconds=1, **PORTS[port])
    device.program(device.chip.slots[0], product.sign_image(2))
    device.start()
    while device.shared.version != version:
        if device.shared.is_settled:
            device.install(product.sign_image(version))
            if subject == "untested update":
                break
        device.act(Action.TURN, struct.pack("f", PRESSURE))
        device.act(Action.TICK)
    return device


def play(player: Player, version: int, flaw: str, rounds: int) -> list[int]:
    """Return the `COUNTS` of a device whose module `version` has the `flaw`."""
    shared = player.device.shared
    operations = shared.operations
    for _ in range(rounds):
        player.play_round(version, HANG_SHARES[flaw])
    writes = shared.operations - operations
    has_previous_module = 0 < shared.version < version
    return [player.requests - player.answers, player.device.hangs, writes, has_previous_module]


def format_row(name: str, counts: np.ndarray) -> str:
    """Return a line with each count for each agent."""
    columns = (" / ".join(f"{count:,}" for count in column) for column in counts.T)
    return f"{name:<76}" + "".join(f"{column:>30}" for column in columns)


def main() -> None:
    """Play every product with every agent."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=1000, help="seconds or wakes")
    parser.add_argument("--devices", type=int, default=1, help="of each product")
    parser.add_argument("--all", action="store_true", help="print every product")
    arguments = parser.parse_args()
    with TemporaryDirectory() as folder:
        os.environ["TINYMLAAS_STORE"] = f"{folder}/store"
        os.environ["TINYMLAAS_KEYS"] = f"{folder}/keys"
        product = Product(Path(folder), updatable=False)
        released = filter(None, map(product.build_with_agent_of, RELEASES.values()))
        firmwares = [*released, product.firmware]
    if len(firmwares) <= len(RELEASES):
        parser.error("this checkout has no history")
    print(f"{' / '.join((*RELEASES, 'today')):<76}" + "".join(f"{name:>30}" for name in COUNTS))
    for (subject, version), flaw in itertools.product(SUBJECTS.items(), HANG_SHARES):
        total = np.zeros((len(firmwares), len(COUNTS)), int)
        for routine, port in itertools.product(ROUTINES, PORTS):
            counts = np.zeros_like(total)
            for index, firmware in enumerate(firmwares):
                for seed in range(arguments.devices):
                    device = make_device(product, firmware, port, subject)
                    player = Player(device, ROUTINES[routine], random.Random(seed))
                    counts[index] += play(player, version, flaw, arguments.rounds)
            total += counts
            if arguments.all or (counts[-1] > counts[:-1].max(axis=0)).any():
                print(format_row(f"  {routine}; port: {port}", counts))
        print(format_row(f"{subject}, {flaw}: all products", total), flush=True)


if __name__ == "__main__":
    main()
