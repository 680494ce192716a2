"""`farm up` ends with its reason when it cannot start, and does not wait."""

from __future__ import annotations

import os
import shutil
import signal
import socket
from pathlib import Path

import pytest

from tests.integration.farm.processes.running_up import SECONDS, Up, family, farm_up
from tests.support.disks import mount_new_disk
from tests.support.processes import command_line

pytestmark = pytest.mark.slow

MIB = 1 << 20
OPTIONS = ("--private", "--pool", "native", "--pool", "prepare=1")


def read_last_words(farm: Up) -> str:
    assert farm.process.wait(SECONDS) != 0
    return " ".join(farm.said().split())


def test_a_port_in_use_is_named_before_any_server_starts(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other_server:
        options = (*OPTIONS, "--listen", str(other_server.getsockname()[1]))
        with farm_up(tmp_path / "farm", *options, variables={}, ready=False) as farm:
            assert read_last_words(farm).endswith("already in use; choose another --listen")
    assert not (farm.state / "s3").exists()


@pytest.mark.parametrize(("is_new", "free_mib"), [(True, 30), (False, 4)])
def test_too_little_room_is_named(tmp_path: Path, is_new: bool, free_mib: int) -> None:
    with mount_new_disk(tmp_path, "ext4", size_bytes=400 * MIB) as disk:
        state = disk.path / "farm"
        if not is_new:
            (state / "s3" / "data").mkdir(parents=True)
            (state / "s3" / "data" / "tinymlaas_1.dat").touch()
        with (disk.path / "filler").open("wb") as filler:
            size = shutil.disk_usage(disk.path).free - free_mib * MIB - MIB // 2
            os.posix_fallocate(filler.fileno(), 0, size)
        with farm_up(state, *OPTIONS, variables={}, ready=False) as farm:
            assert f"--state {state}: its disk has {free_mib} MiB free" in read_last_words(farm)


def test_a_blank_cookie_is_made_again_and_a_dead_server_is_named(tmp_path: Path) -> None:
    (tmp_path / "farm" / "rabbitmq").mkdir(parents=True)
    (tmp_path / "farm" / "rabbitmq" / ".erlang.cookie").touch(0o400)
    with farm_up(tmp_path / "farm", *OPTIONS, variables={}, ready=False) as farm:
        farm.await_said("metrics of S3")
        (broker,) = (pid for pid in family(farm.process.pid) if "beam.smp" in command_line(pid))
        os.kill(broker, signal.SIGKILL)
        assert "RabbitMQ has ended: the end of" in read_last_words(farm)
