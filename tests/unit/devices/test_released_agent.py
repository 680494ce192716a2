"""Devices in the field have the first released agent, ports written for it, and its flash."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device, compile_bench
from tests.support.devices.key_lists import PORT, SECOND, expected, listing, report, send
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tests.unit.devices.journal_layout import JOURNAL, PAGE_BYTES, start_with
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.devices import delta
from tinymlaas.module.image import Image

RELEASE = "6a0176d7"


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with that release's agent and, in `port`, what its users began with."""
    listed = ["git", "ls-tree", "-r", "--name-only", RELEASE]
    paths = subprocess.run(listed, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    if not paths:
        pytest.skip(optional("this checkout has no history"))
    folder = tmp_path_factory.mktemp("released")
    (folder / "port").mkdir()
    for path in map(Path, paths.splitlines()):
        if path.parent.name == "agent" or path.name in ("bench.c", "port.c", "simulator.c"):
            data = subprocess.check_output(["git", "show", f"{RELEASE}:{path}"], cwd=ROOT)
            (folder / ("" if path.parent.name == "agent" else "port") / path.name).write_bytes(data)
    return folder


@pytest.fixture(scope="module")
def programs(released: Path) -> tuple[Path, Path]:
    """The port of that release's tests, with its agent and with today's."""
    port, plain = released / "port" / "bench.c", ("-O0", "-fno-sanitize=all")
    old = compile_bench(released, *plain, port=port, agent=released)
    return old, compile_bench(released / "port", *plain, port=port)


def test_released_agent_ports_build_with_their_own_source_list(
    released: Path, tmp_path: Path
) -> None:
    export_agent_sources(tmp_path / "agent", None, [SIGNER.public_key])
    (tmp_path / "agent" / "port.c").write_bytes((released / "port" / "port.c").read_bytes())
    sources = [path.name for path in released.glob("*.c")]
    command = ["gcc", "-Wall", "-Wextra", "-Werror", "-I.", *sources, "port.c"]
    subprocess.run(
        [*command, released / "port" / "simulator.c"], cwd=tmp_path / "agent", check=True
    )


@pytest.mark.parametrize("order", ["0011", "0101", "1010", "1111"])
def test_old_and_new_agents_resume_from_each_others_flash(
    programs: tuple[Path, Path], net: Image, tmp_path: Path, order: str
) -> None:
    """The firmware is updated or reverted between modules, and in the middle of installing one."""
    files = [images.signed(net, SIGNER, version) for version in range(5)]
    device = Device(programs[int(order[0])], tmp_path / "flash", SIGNER.public_key)
    for version, which in enumerate(order, 1):
        if version % 2:
            device.install(files[version])
        else:
            package = delta.encode(files[version - 1], files[version], version - 1)
            device.install(package, delta.CONTENT_FORMAT)
        if version != 3:
            device.settle()
            device.run()
        device.program = programs[int(order[version % 4])]
        device.start()
        assert (device.settle(), device.run(), device.read("9/0/7")) == (version, version, "4")
        assert device.read("26241/0/11") == str(version), which
    if order[0] == "1":
        assert device.standing() == (4, 0, 0, 0)
    assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
    assert device.settle() == 3
    for program in programs:
        device.program = program
        device.start()
        assert (device.infer(), device.push(files[4])) == (3, Code.BAD_REQUEST)
    assert device.standing() == (3, 0, 0, 0)
    device.stop()


@pytest.fixture(scope="module")
def last_program_of_0_4(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The last agent that called itself 0.4.0, with its port."""
    folder = tmp_path_factory.mktemp("0.4.0")
    paths = ("tinymlaas/devices/agent", "tests/unit/devices/bench.c")
    command = ["git", "archive", "c4f589d8c", *paths]
    files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if files.returncode:
        pytest.skip(optional("this checkout has no history"))
    subprocess.run(["tar", "-x"], cwd=folder, input=files.stdout, check=True)
    agent, port = (folder / path for path in paths)
    return compile_bench(agent, "-O0", port=port, agent=agent)


@pytest.mark.parametrize(
    ("gap", "rolls_out_first", "running"),
    [
        pytest.param(None, False, 1, id="hex"),
        pytest.param(b"\0", True, 3, id="bin filled with zeros"),
        pytest.param(b"\xff", True, 3, id="bin filled with ones"),
        pytest.param(b"\0", False, 2, id="bin without the rollout brings the bad module back"),
    ],
)
def test_a_device_of_0_4_is_upgraded_as_the_upgrade_guide_says(
    last_program_of_0_4: Path,
    program: Path,
    net: Image,
    tmp_path: Path,
    gap: bytes | None,
    rolls_out_first: bool,
    running: int,
) -> None:
    files = [images.signed(net, SIGNER, version) for version in range(5)]
    device = Device(last_program_of_0_4, tmp_path / "flash", SIGNER.public_key)

    def flash_firmware() -> None:
        if gap is not None:
            start_with(device, {JOURNAL: gap * 2 * PAGE_BYTES})
        else:
            device.start()
        device.settle()

    try:
        device.adopt(files[1])
        device.adopt(files[2])
        assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED  # the server rolls back
        assert device.settle() == 1
        if rolls_out_first:
            device.adopt(files[3])
        device.program = program
        device.port["crashed"] = 0
        flash_firmware()
        assert device.run() == running
        if running == 2:
            return
        assert device.push(files[2]) == Code.BAD_REQUEST
        device.adopt(files[4])
        assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
        assert device.settle() == running
        flash_firmware()  # what today's agent has rolled back stays away
        assert (device.run(), device.push(files[4])) == (running, Code.BAD_REQUEST)
    finally:
        device.stop()


def test_a_firmware_is_upgraded_to_key_lists_and_reverted(
    program: Path, net: Image, tmp_path: Path
) -> None:
    """The last agent without key lists, and its port, share a journal with today's."""
    paths = ("tinymlaas/devices/agent", "tests/unit/devices/bench.c")
    command = ["git", "archive", "43a7133e", *paths]
    files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if files.returncode:
        pytest.skip(optional("this checkout has no history"))
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=files.stdout, check=True)
    agent, port = (tmp_path / path for path in paths)
    old = compile_bench(agent, "-O0", port=port, agent=agent)
    old_port = compile_bench(tmp_path, "-O0", port=port)
    device = Device(old, tmp_path / "flash", SIGNER.public_key, dict(PORT))

    def boot(firmware: Path) -> int:
        device.program = firmware
        device.start()
        return device.infer()

    try:
        device.adopt(images.signed(net, SIGNER, 1))
        assert boot(old_port) == 1
        device.adopt(images.signed(net, SIGNER, 2))
        assert boot(program) == 2
        assert send(device, listing(1, SECOND)) == Code.CHANGED
        assert boot(old) == 2
        device.adopt(images.signed(net, SIGNER, 3))
        assert (boot(program), report(device)) == (3, expected(1, SECOND))
    finally:
        device.stop()
