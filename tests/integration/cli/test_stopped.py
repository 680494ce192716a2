"""However the command is stopped, and whatever it is at, nothing of it is left."""

import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.cli.models import small_onnx, write
from tests.support.cli.runner import Cli
from tests.support.cli.slow_plugin import Family, plugin
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("number", "where"),
    [
        (signal.SIGKILL, "compiling"),
        pytest.param(signal.SIGTERM, "compiling", marks=pytest.mark.slow),
        (signal.SIGKILL, "running"),
        (signal.SIGINT, "running"),
        pytest.param(signal.SIGHUP, "running", marks=pytest.mark.slow),
    ],
)
def test_interrupted_command_leaves_nothing_behind(
    cli: Cli, tmp_path: Path, number: signal.Signals, where: str
) -> None:
    model = write(tmp_path, "small.onnx", small_onnx().SerializeToString())
    out = tmp_path / "out"
    # Short: the fork server's socket lies in it, and the path of a socket is limited to 107 bytes.
    temporary = Path(tempfile.mkdtemp(prefix="stop-"))
    command = ["compile", model, "--board", "mps2-an386", "--compiler", "endless", "-o", out]
    process = subprocess.Popen(
        [sys.executable, "-m", "tinymlaas", *map(str, command)],
        env=cli.environment
        | {
            "TMPDIR": str(temporary),
            "TINYMLAAS_COMPILERS": str(plugin(tmp_path / "plugin", where)),
        },
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )

    family = Family(process.pid)
    # With a program to run: QEMU is also started to be asked about itself, and then ends at once.
    sign = r"sleep 1017" if where == "compiling" else r"\S*qemu-system-arm .*-kernel "

    def is_there() -> bool:
        return any(re.match(sign, line) for line in family.look())

    assert eventually(lambda: is_there() or process.poll() is not None)
    assert process.poll() is None, process.communicate()[1]
    process.send_signal(number)
    _, said = process.communicate(timeout=60)
    assert process.returncode == -number
    assert "Traceback" not in said
    assert eventually(lambda: not family.living()), family.living()
    assert eventually(lambda: not list(temporary.iterdir())), list(temporary.iterdir())
    temporary.rmdir()
    assert not out.exists()
