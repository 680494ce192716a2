"""What the header and the README of an FPGA module say of its serial link is true."""

from __future__ import annotations

import os
import re
import select
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.workers.compilers.fpga.running import compiled, grower


@pytest.fixture
def design(tmp_path: Path) -> Path:
    """The folder src/fpga of a module with 16 bytes in and 4 out."""
    n, x = grower(1, 16)
    n.graph.outputs = [n("FULLY_CONNECTED", x, n.weights(4, 16), "", table="FullyConnected")]
    made = compiled(n.graph.file(), tmp_path, "icebreaker", 8)
    assert "fpga/README.md" in made.extras
    return tmp_path / "module/src/fpga"


def from_readme(design: Path, language: str) -> str:
    (block,) = re.findall(
        rf"```{language}\n(.*?)```", (design / "README.md").read_text(), re.DOTALL
    )
    return block


def test_the_header_promises_no_concurrent_instances(design: Path) -> None:
    header = (design / "../../include/net.h").read_text()
    assert "also at the same time" not in header
    assert "net_run is" not in header
    assert "it calls a driver, which may make system calls" in header


def test_threads_take_turns_on_the_serial_link(design: Path) -> None:
    shutil.copy(Path(__file__).with_name("two_threads.c"), design / "main.c")
    subprocess.run(["sh", "-c", from_readme(design, "sh")], cwd=design, check=True)
    subprocess.run([design / "main"], check=True, timeout=60)


def test_the_readmes_program_runs_and_its_files_exist(design: Path) -> None:
    table = re.findall(r"^\| (`.*?) \|", (design / "README.md").read_text(), re.MULTILINE)
    named = {name for cell in table for name in re.findall("`(.*?)`", cell)}
    assert named == {file.name for file in design.iterdir()} - {"README.md"}
    (design / "main.c").write_text(from_readme(design, "c"))
    subprocess.run(["sh", "-c", from_readme(design, "sh")], cwd=design, check=True)
    fpga, port = os.openpty()
    try:
        with subprocess.Popen([design / "main", os.ttyname(port)], stdout=subprocess.PIPE) as run:
            assert select.select([fpga], [], [], 60)[0]
            os.write(fpga, bytes([42, 0, 0, 0]))
            assert run.communicate(timeout=60)[0] == b"42\n"
    finally:
        os.close(fpga)
        os.close(port)
