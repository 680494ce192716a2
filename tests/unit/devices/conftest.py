from __future__ import annotations

import ctypes
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.devices import images, updater_device
from tests.support.devices.bench import SIGNER, Device, compile_bench
from tinymlaas.module.image import Image


@pytest.fixture(scope="session")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_bench(tmp_path_factory.mktemp("bench"))


@pytest.fixture(scope="session")
def updater(tmp_path_factory: pytest.TempPathFactory) -> ctypes.CDLL:
    return updater_device.compile_library(tmp_path_factory.mktemp("updater"))


@pytest.fixture(scope="session")
def compare_rows(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., None]:
    from tests.support.devices.rollouts.default_rollouts import (
        build_comparer,  # it loads scikit-learn
    )

    return build_comparer(tmp_path_factory.mktemp("comparer"))


@pytest.fixture(scope="session")
def net(tmp_path_factory: pytest.TempPathFactory) -> Image:
    """It crashes on an input that begins with 1, 2, 3 and fails on one that begins with 4, 5, 6."""
    statement = """
        if (arena[0] == 1 && arena[1] == 2 && arena[2] == 3) __builtin_trap();
        if (arena[0] == 4 && arena[1] == 5 && arena[2] == 6) return 1;
    """
    return images.make(tmp_path_factory.mktemp("net") / "a", statement=statement)


@pytest.fixture
def device_with(program: Path, tmp_path: Path) -> Iterator[Callable[..., Device]]:
    """Makes devices, each with a flash of its own and these settings of the bench."""
    made: list[Device] = []

    def make(**port: object) -> Device:
        made.append(Device(program, tmp_path / f"flash-{len(made)}", SIGNER.public_key, port))
        return made[-1]

    yield make
    for each in made:
        each.stop()


@pytest.fixture
def device(device_with: Callable[..., Device]) -> Device:
    return device_with()
