"""What the processes of tasks are forked from."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tinymlaas.contract.errors import MachineFault
from tinymlaas.system import fork_server


def test_fork_server_failure_raises_a_clear_error() -> None:
    def start() -> None:
        raise EOFError("unexpected EOF")  # what multiprocessing makes of it

    with pytest.raises(MachineFault, match="too little memory"):
        fork_server.launch(SimpleNamespace(start=start))


def test_a_tmpdir_too_long_for_its_socket_is_named(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    code = "from tinymlaas.system import fork_server; fork_server.warm_up()"
    environment = os.environ | {"TMPDIR": str(folder)}
    done = subprocess.run(
        [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False
    )
    # Later Pythons put the socket elsewhere (CPython, gh-132124).
    assert done.returncode == 0 or done.stderr.endswith("set TMPDIR to a short path\n")
