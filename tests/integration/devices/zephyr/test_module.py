"""The Zephyr module's own sources, on a stand-in that behaves as Zephyr 4.1 was seen to."""

from __future__ import annotations

import contextlib
import errno
import itertools
import subprocess
import time
import xml.etree.ElementTree as ET
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.integration.devices.zephyr import device
from tests.integration.devices.zephyr.device import Client, Firmware
from tests.support.devices import images
from tests.support.devices.weights import NET
from tinymlaas.contract.fleets.device_report import decode_report
from tinymlaas.contract.fleets.rollout_status import DeviceCounts
from tinymlaas.devices import flash_layout
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.image import Image
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.targets import catalog

SIGNER = LocalSigner.generate()
# Where `tinymlaas agent` has always put slots and journal on an nRF52840.
JOURNAL, SLOTS, SLOT_BYTES = 0x7E000, 0x80000, 0x40000
PARTITIONS = {
    "slot1_partition": (0x45000, 0x39000),
    "tinymlaas_journal": (JOURNAL, 0x2000),
    "tinymlaas_slots": (SLOTS, 2 * SLOT_BYTES),
}
URI = b"coaps://127.0.0.1/p/x\0"
Start = Callable[..., Firmware]


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return device.build(tmp_path_factory.mktemp("zephyr"), PARTITIONS, SIGNER.public_key)


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Image:
    return images.make(tmp_path_factory.mktemp("net") / "net")


@pytest.fixture
def start(program: Path, tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as running:

        def started(*options: str, flash: str = "flash") -> Firmware:
            firmware = Firmware(program, tmp_path / flash, *options)
            return running.enter_context(contextlib.closing(firmware))

        yield started


def activate(firmware: Firmware) -> None:
    assert firmware.ask("execute", "9/4")[0] == firmware.ask("execute", "9/10")[0] == 0


def push(firmware: Firmware, file: bytes) -> None:
    for at in range(0, len(file), 512):
        assert firmware.ask("write", "9/2", file[at : at + 512], at, at + 512 >= len(file))[0] == 0


def test_zephyr_module_installs_two_models_and_reverts_a_bad_one(
    site: Site, start: Start, net: Image, tmp_path: Path
) -> None:
    plain = Client("plain", start(), busy=6)  # more refusals than an update may have
    crowded = Client("crowded", start("own-object-9", flash="other"))
    second = images.make(tmp_path / "second", fill=5)
    bad = images.make(tmp_path / "bad", statement="if (!(arena[0] | arena[1])) return 1;")

    def roll(image: Image, version: int) -> DeviceCounts:
        file = images.signed(image, SIGNER, version)
        return site.end(site.start(file, groups=("100%",), min_failed=2)).devices

    with plain.running(site.port), crowded.running(site.port):
        site.until(lambda: site.device("plain").facts.core and site.device("crowded").facts.core)
        assert roll(net, 1) == DeviceCounts(done=2)
        assert plain.firmware.ask("infer", data=bytes([1, 2, 3, 1])) == (0, bytes([14]))
        assert roll(second, 2) == DeviceCounts(done=2)
        assert (plain.written, crowded.written) == (["9/2", "26241/40"], ["26242/2", "26241/40"])
        assert roll(bad, 3) == DeviceCounts(failed=2)
        for client in (plain, crowded):
            assert client.firmware.ask("infer", data=bytes([1, 2, 3, 1])) == (0, bytes([18]))
    assert crowded.foreign == []  # the firmware's own object 9 was left alone


@pytest.mark.slow
def test_zephyr_module_takes_weights_for_its_updatable_module(site: Site, tmp_path: Path) -> None:
    write_to_new_folder(NET.sources(), folder := tmp_path / "updatable")
    program = device.build(tmp_path, PARTITIONS, SIGNER.public_key, updatable=folder)

    def roll(version: int, **how: int) -> str:
        return site.start(images.signed(NET.image(**how), SIGNER, version), groups=("100%",))

    def answer() -> int:
        return firmware.ask("infer", data=bytes([1, 0, 0, 0]))[1][0]

    with contextlib.closing(Firmware(program, tmp_path / "flash")) as firmware:
        assert answer() == NET.linked_factor
        with Client("pump", firmware).running(site.port):
            site.until(lambda: site.device("pump").facts.code_id == NET.code_id)
            good = roll(2, factor=9)
            assert site.end(good).devices == DeviceCounts(done=1)
            assert answer() == 9
            assert site.end(roll(3, factor=5, fails=True)).devices == DeviceCounts(failed=1)
            assert answer() == 9
            site.fleet.steer(good, "back", site.patience)
            assert site.end(good).devices == DeviceCounts(back=1)
            assert answer() == NET.linked_factor


def test_zephyr_module_updates_and_reports_without_lwm2m(net: Image, tmp_path: Path) -> None:
    program = device.build(tmp_path, PARTITIONS, SIGNER.public_key, lwm2m=False)
    key, deadline = bytes(range(16)), time.monotonic() + 120
    with contextlib.closing(Firmware(program, tmp_path / "flash")) as firmware:
        for version in (1, 2):
            push(firmware, images.signed(net, SIGNER, version))
            for count in itertools.count():
                firmware.ask("infer", data=bytes([7, count % 256, 0, 0]))
                report = decode_report(firmware.ask("report", data=key)[1])
                # Inferences may come before the supervising thread has started the comparison.
                compared = report.state.comparison.compared if report.state.comparison else 0
                is_compared = version == 1 or compared >= 3
                if (report.state.version, report.state.phase, is_compared) == (version, 0, True):
                    break
                assert time.monotonic() < deadline
        assert (report.name, report.is_signed_by(key.hex())) == ("pump", True)
        assert firmware.has_news
    assert b"tinymlaas_resource_read" not in program.read_bytes()


def test_zephyr_module_offers_every_defined_lwm2m_resource(start: Start) -> None:
    firmware, kinds = start(), {"R": device.READ, "W": device.WRITE, "E": device.EXECUTE}
    items = ET.fromstring((AGENT / "object.xml").read_text()).iter("Item")
    defined = {int(item.attrib["ID"]): kinds[item.findtext("Operations", "")] for item in items}
    del defined[25], defined[29]  # only with compressed images, and with an updatable module
    assert firmware.resources(26241) == defined
    # The engine does not tell a callback its resource, so engine.c lists those that are executed.
    for object_id in (9, 26241):
        for number, allowed in firmware.resources(object_id).items():
            if allowed == device.EXECUTE:
                assert firmware.ask("execute", f"{object_id}/{number}")[0] != errno.ENOENT


def test_the_flash_of_a_hand_written_port_stays_in_use(
    start: Start, net: Image, tmp_path: Path
) -> None:
    layout = flash_layout.layout_for_board(catalog.get("nrf52840dk"))
    assert (layout.journal, layout.slots, layout.slot_bytes) == (JOURNAL, SLOTS, SLOT_BYTES)
    first, second = (images.signed(net, SIGNER, version) for version in (7, 8))
    flash = bytearray(b"\xff" * device.FLASH_BYTES)
    flash[SLOTS : SLOTS + len(first)] = first
    (tmp_path / "flash").write_bytes(flash)
    firmware = start()
    assert firmware.number("26241/9") == 7
    push(firmware, second)
    after = (tmp_path / "flash").read_bytes()
    assert after[SLOTS + SLOT_BYTES :].startswith(second)
    assert after[:JOURNAL] == flash[:JOURNAL]
    assert after[JOURNAL:SLOTS] != flash[JOURNAL:SLOTS]


def test_write_to_a_slot_in_use_returns_the_error_for_coap_4_06(start: Start, net: Image) -> None:
    firmware, file = start(), images.signed(net, SIGNER)
    push(firmware, file)
    activate(firmware)
    assert firmware.ask("write", "9/2", file[:512], last=False)[0] == errno.ECANCELED


def test_a_fetch_outlasts_a_second_download_that_the_engine_refuses(
    start: Start, net: Image
) -> None:
    """lwm2m_pull_context_start_transfer gives -EALREADY to the running download's callback."""
    firmware, file = start(), images.signed(net, SIGNER)
    assert firmware.ask("write", "9/3", URI)[0] == 0
    for at in range(0, len(file), 1024):
        firmware.ask("end-fetch", offset=errno.EALREADY)
        last = at + 1024 >= len(file)
        assert firmware.ask("fetched", data=file[at : at + 1024], offset=at, last=last)[0] == 0
    firmware.ask("end-fetch")
    assert (firmware.number("9/7"), firmware.number("9/9")) == (3, 3)  # delivered


@pytest.mark.parametrize(
    ("why", "error", "result"),
    [("no-download-buffer", errno.EEXIST, 56), ("downloading-firmware", errno.ECANCELED, 0)],
)
def test_fetch_is_refused_if_it_would_hang_or_abort_a_firmware_download(
    start: Start, why: str, error: int, result: int
) -> None:
    """See do_firmware_transfer_reply_cb and its neighbours in Zephyr's lwm2m_pull_context.c."""
    firmware = start(why)
    assert firmware.ask("write", "9/3", URI)[0] == error
    assert (firmware.number("9/7"), firmware.number("9/9")) == (0, result)


@pytest.mark.parametrize("options", [(), ("crashed",)])
def test_faults_on_trial_restart_the_device_until_the_former_model_is_back(
    start: Start, net: Image, tmp_path: Path, options: tuple[str, ...]
) -> None:
    """Zephyr's own k_sys_fatal_error_handler (kernel/fatal.c) halts for ever.

    The application's `crashed` knows only the watchdog, so it is false after each restart.
    """
    first = images.signed(net, SIGNER, 1)
    (tmp_path / "flash").write_bytes((b"\xff" * SLOTS + first).ljust(device.FLASH_BYTES, b"\xff"))
    firmware = start(*options)
    assert firmware.ask("execute", "26241/21")[0] == 0  # confirms the factory's image
    push(firmware, images.signed(net, SIGNER, 2))
    activate(firmware)
    firmware.ask("infer", data=bytes(4))  # which runs the self-test
    deadline = time.monotonic() + 60
    while firmware.number("26241/9") != 2:
        assert time.monotonic() < deadline
        time.sleep(0.02)
    for _ in range(3):
        assert firmware.number("26241/9") == 2
        assert firmware.say("fault 0 0 0 0") == "rebooted"
        firmware = start(*options)
        if options:  # a later start is no crash
            firmware.number("26241/9")  # which waits for this start
            firmware.close()
            firmware = start(*options)
    assert firmware.number("26241/9") == 1
    assert firmware.say("fault 0 0 0 0") == "halted"


def test_fault_during_a_pause_restarts_the_device(start: Start, net: Image, tmp_path: Path) -> None:
    """The firmware may have asserted that `tinymlaas_begin` succeeds."""
    first = images.signed(net, SIGNER, 1)
    (tmp_path / "flash").write_bytes((b"\xff" * SLOTS + first).ljust(device.FLASH_BYTES, b"\xff"))
    for version in (1, 1, 1, 0, 1):
        firmware = start("crashed")
        assert firmware.number("26241/9") == version
        assert firmware.say("fault 0 0 0 0") == "rebooted"


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"slot1_partition": (0x82000, 0x76000)}, "tinymlaas_slots overlaps slot1_partition"),
        ({"slot1_partition": (0x45000, 0x3A000)}, "tinymlaas_journal overlaps slot1_partition"),
        ({"tinymlaas_slots": (SLOTS, 0x82000)}, "must lie within zephyr,flash"),
        ({"tinymlaas_slots": (SLOTS, 0x3000)}, "an even number"),
    ],
)
@pytest.mark.parametrize("kind", [device.FIXED, device.MAPPED])
def test_partitions_that_cannot_work_stop_the_build(
    tmp_path: Path, changed: device.Partitions, said: str, kind: str
) -> None:
    """The first is MCUboot's second slot in Zephyr's dts/vendor/nordic/nrf52840_partition.dtsi."""
    (error,) = list_failed_assertions(tmp_path, PARTITIONS | changed, kind)
    assert said in error


def test_mapped_partitions_build_in_a_flash_that_does_not_begin_at_0(tmp_path: Path) -> None:
    assert not list_failed_assertions(tmp_path, PARTITIONS, device.MAPPED)


def test_partitions_that_the_check_cannot_see_stop_the_build(tmp_path: Path) -> None:
    errors = list_failed_assertions(tmp_path, PARTITIONS, "another kind")
    assert "the check for overlaps cannot see tinymlaas_slots" in errors[0]


def list_failed_assertions(folder: Path, partitions: device.Partitions, kind: str) -> list[str]:
    command = device.compiler(folder, partitions, SIGNER.public_key, kind=kind)
    source = device.MODULE / "src" / "partitions.c"
    done = subprocess.run(
        [*command, "-fsyntax-only", source], capture_output=True, text=True, check=False
    )
    errors = [line for line in done.stderr.splitlines() if "static assertion failed" in line]
    assert bool(done.returncode) == bool(errors), done.stderr
    return errors
