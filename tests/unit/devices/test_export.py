"""The sources that `tinymlaas agent` writes go into a firmware as they are, and are small."""

from __future__ import annotations

import subprocess
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.devices.export import export
from tinymlaas.signing.keys import LocalSigner

M4 = ("-mthumb", "-mcpu=cortex-m4", "-mfpu=fpv4-sp-d16", "-mfloat-abi=hard")
WARNINGS = ("-Wall", "-Wextra", "-Wconversion", "-Werror", "-pedantic")
CRYPTO = {"p256.o", "sha256.o"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    key = LocalSigner.generate().public_key
    export(tmp_path / "agent", "nucleo-l4r5zi", (key, key))
    return tmp_path / "agent"


def test_they_compile_for_a_cortex_m4_and_are_small(folder: Path) -> None:
    sizes = {}
    for source in sorted(folder.glob("*.c")):
        made = source.with_suffix(".o").name
        command = ["arm-none-eabi-gcc", "-std=c11", *M4, *WARNINGS, "-Os", "-c", source.name]
        subprocess.run(command, cwd=folder, check=True)
        listed = subprocess.run(
            ["arm-none-eabi-size", made], cwd=folder, check=True, capture_output=True, text=True
        )
        sizes[made] = int(listed.stdout.splitlines()[1].split()[0])
    sizes.pop("port.o")  # the firmware's own
    assert sum(sizes.values()) < 16_000
    assert sum(size for name, size in sizes.items() if name not in CRYPTO) <= 13_500


def test_the_port_says_what_board_it_is_for(folder: Path) -> None:
    port = (folder / "port.c").read_text()
    assert '.board = "nucleo-l4r5zi"' in port
    assert '.core = "cortex-m4"' in port
    assert ".fpu = 1,\n    .mve = 0,\n    .dsp = 1,\n    .float_abi = 2," in port
    assert (folder / "keys.h").read_text().count("0x") == 128


def test_the_object_is_described(folder: Path) -> None:
    root = ET.fromstring((folder / "object.xml").read_text())
    assert root.findtext("Object/ObjectID") == "26241"
    readable = {int(i.get("ID", "")) for i in root.iter("Item") if i.findtext("Operations") == "R"}
    assert readable == {*range(20), 22, 23, 24}  # which agent.c lists, too


def test_no_agent_for_a_small_core(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="needs a 32-bit core"):
        export(tmp_path / "agent", "arduino-uno", ())
