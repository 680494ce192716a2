"""Each of our programs ends on SIGTERM while it starts, also as the first process of a container.

The kernel drops a signal for such a process unless it has a handler: pid_namespaces(7).
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.sandbox]

PROGRAMS = {
    "scheduler": "tinymlaas.scheduler --http-port 0",
    "worker": "tinymlaas.workers --pool prepare --http-port 0 --unsafe-no-sandbox",
    "devices": "tinymlaas.devices --http-port 0",
    "store-gc": "tinymlaas store gc --older-than 30d",
    "farm-up": "tinymlaas farm up --state state --pool native",
    "signer": "tinymlaas.signer --socket signer/socket --pool native",
}
IN_CONTAINER = ("unshare", "--user", "--map-current-user", "--pid", "--fork", "--kill-child")
# The program stands still in the first import of pydantic, which all of them need.
SLOW_IMPORT = """
import pathlib, sys, time
def pause(event, arguments):
    if event == "import" and arguments[0] == "pydantic":
        pathlib.Path("importing").touch()
        time.sleep(600)
sys.addaudithook(pause)
"""
# Docker kills a container after 10 s; the rest allows for a busy machine.
SECONDS = 25.0


@pytest.fixture
def silent_server() -> Iterator[socket.socket]:
    """A server that lets clients connect, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(120)
        yield server


@contextlib.contextmanager
def start(name: str, folder: Path, server: socket.socket) -> Iterator[subprocess.Popen[bytes]]:
    address = f"127.0.0.1:{server.getsockname()[1]}"
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "PYTHONPATH": f"{folder}:{ROOT}",
        "TINYMLAAS_AMQP_URL": f"amqp://user:secret@{address}/%2F",
        "TINYMLAAS_S3_ENDPOINT": f"http://{address}",
        "TINYMLAAS_S3_BUCKET": "tinymlaas",
        "AWS_ACCESS_KEY_ID": "user",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    command = [*IN_CONTAINER, sys.executable, "-m", *PROGRAMS[name].split()]
    with subprocess.Popen(command, cwd=folder, env=variables) as container:
        try:
            yield container
        finally:
            container.kill()


def stop(container: subprocess.Popen[bytes]) -> int:
    """Send SIGTERM to the container's first process, and return the status with which it ends."""
    children = Path(f"/proc/{container.pid}/task/{container.pid}/children")
    os.kill(int(children.read_text()), signal.SIGTERM)
    return container.wait(SECONDS)


@pytest.mark.parametrize("name", PROGRAMS)
def test_program_ends_while_it_imports(
    name: str, tmp_path: Path, silent_server: socket.socket
) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_IMPORT)
    with start(name, tmp_path, silent_server) as container:
        assert eventually((tmp_path / "importing").exists)
        assert stop(container) == 128 + signal.SIGTERM


@pytest.mark.parametrize("name", sorted({*PROGRAMS} - {"signer"}))
def test_program_ends_while_a_server_does_not_answer(
    name: str, tmp_path: Path, silent_server: socket.socket
) -> None:
    with start(name, tmp_path, silent_server) as container, silent_server.accept()[0]:
        # A command that was interrupted must not look as if it had done its work.
        is_command = PROGRAMS[name].startswith("tinymlaas ")
        assert stop(container) == (128 + signal.SIGTERM if is_command else 0)
