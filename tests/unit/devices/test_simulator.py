"""The simulator's switches, on devices that have their module from the factory."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tinymlaas.devices.simulation import SimulatedFleet, compile_simulator
from tinymlaas.module.image import Image

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def simulator(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_simulator(tmp_path_factory.mktemp("simulator"))


@contextlib.contextmanager
def running(
    simulator: Path, folder: Path, modules: list[Image], **switches: object
) -> Iterator[subprocess.Popen[str]]:
    for number, module in enumerate(modules, 1):
        (folder / f"sim-{number}").write_bytes(images.signed(module, SIGNER, number))
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        wanted = SimulatedFleet(server.getsockname(), len(modules), **switches)
        command, pipe = (
            wanted.simulator_command(simulator, folder, SIGNER.public_key),
            subprocess.PIPE,
        )
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as process:
            try:
                yield process
            finally:
                process.kill()


@pytest.mark.parametrize("restart", [True, False])
def test_simulated_crash_resets_its_device_or_ends_the_simulator(
    simulator: Path, net: Image, tmp_path: Path, restart: bool
) -> None:
    bad = images.make(tmp_path / "bad", statement="if (!arena[0]) *(volatile int *)8 = 1;")
    with running(simulator, tmp_path, [bad, net], restart=restart) as process:
        said = [process.stdout.readline().strip() for _ in range(3)]
    crashed = "sim-1 has crashed"
    assert said == ([crashed, "sim-2 runs version 2", crashed] if restart else [""] * 3)


def test_simulated_device_detects_a_flipped_bit(
    simulator: Path, net: Image, tmp_path: Path
) -> None:
    with running(simulator, tmp_path, [net], commands=True, noise=True) as process:
        assert process.stdout.readline() == "sim-1 runs version 1\n"
        process.stdin.write("sim-1 flip\n")
        assert process.stdout.readline() == "sim-1 runs no module\n"
