"""`make demo-farm`: its script, with its own RabbitMQ, store and workers."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.optional import needs
from tests.support.project.project import ROOT
from tinymlaas.module.archive import read_archive

needs("tvm", "tvm")


@pytest.mark.slow
def test_demo_survives_a_killed_worker_and_stops_all_servers(tmp_path: Path) -> None:
    user = Cli(tmp_path, tmp_path / "cache")
    environment = {name: x for name, x in user.environment.items() if not name.endswith("_ROOT")}
    command = [sys.executable, "-m", "examples.farm", "-o", str(tmp_path)]
    ran = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "TINYMLAAS_CMSIS_NN_ROOT=FOLDER TINYMLAAS_TFLM_ROOT=FOLDER" in ran.stdout
    start, *races = ran.stdout.split("The race for ")
    assert "Killed worker native" in start
    for name, race in zip(("digits_int8", "digits"), races, strict=True):
        assert re.search(r" tvm.* verified", race)
        assert " failed " not in race
        module = read_archive((tmp_path / f"{name}-nucleo-l4r5zi.zip").read_bytes())
        assert re.search(rf"\* .* verified .* {module.manifest.footprint.flash_bytes:,} ", race)
    assert re.search(r'tinymlaas_jobs_ended_total\{state="done".* 2\.0', ran.stdout)

    ports = re.findall(r"127\.0\.0\.1:(\d+)", start)
    assert len(ports) == 7  # RabbitMQ, the store, the scheduler and four workers
    for port in ports:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", int(port))).close()
