"""A device meets bad readings, good and bad updates, new firmware and power cuts, in long runs."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest

import tinymlaas
from tests.integration.devices.lives.device import (
    HANG,
    NO_MODULE,
    Action,
    Device,
    build_firmware,
    list_chips,
)
from tests.integration.devices.lives.key_events import THIEFS_VERSION
from tests.integration.devices.lives.life import (
    Fault,
    Result,
    choose_board,
)
from tests.integration.devices.lives.product import Keyring, Product, with_wrong_last_answer
from tests.integration.devices.lives.story import find_broken_properties, live
from tests.support.compiler.stream.small_streams import write_classifier
from tests.support.devices.bench import SIGNER
from tests.support.devices.images import signed
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.client.fleet.images import warn_of_short_hop
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.client.jobs.fleet_images import ImageMaker
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.image import Image, decode
from tinymlaas.module.record import read_record

UPDATES = int(os.environ.get("DEVICE_UPDATES", "10"))
ROUND = 1000  # readings for each update
MEMORY = 60  # readings after which these models have forgotten a disturbance
NOT_FINITE = -1000
BAD = np.float32([np.nan, np.inf, -np.inf, 3e38, -3e38, 1e20])


def compile_module(folder: Path, kind: str, board: str = "host", **options) -> Archive:
    options |= write_classifier(folder / "net.onnx", kind, 32, seed=0)
    options |= {"compiler": "native", "first": True}
    module = tinymlaas.compile(folder / "net.onnx", board, folder, **options)
    return read_archive(module.path.read_bytes())


def infer(device: Device, reading: np.ndarray) -> tuple[int, np.ndarray]:
    """Return the version that has answered or else the error, and the scores."""
    status = device.act(Action.TURN, reading.tobytes())
    device.act(Action.TICK)
    return status or device.shared.answering_version, np.float32(device.shared.scores[:3])


def run_undisturbed(device: Device, weights: Image, readings: np.ndarray) -> list[np.ndarray]:
    """Return the scores for readings that repeat, once the start is forgotten."""
    device.erase(0, device.flash.size)
    device.start()
    assert device.install(signed(weights, SIGNER, 2)) == 0
    return [infer(device, each)[1] for each in (*readings, *readings)][len(readings) :]


@pytest.mark.parametrize(
    ("kind", "seeds"),
    [
        ("weights", range(12)),
        ("code", range(12)),
        pytest.param("weights", range(12, 50), marks=pytest.mark.slow),
        pytest.param("code", range(12, 50), marks=pytest.mark.slow),
    ],
)
def test_device_comes_through_its_life(
    products: Callable[[str], Product], kind: str, seeds: range
) -> None:
    product = products(kind)
    for seed in seeds:
        live(product, product.firmware, seed)


def test_each_layout_meets_odd_and_even_seeds_and_so_both_kinds_of_image() -> None:
    for first_seed in (0, 1):
        assert {choose_board(seed) for seed in range(first_seed, 100, 2)} == set(list_chips())


@pytest.mark.parametrize(
    ("board", "hangs"),
    [
        ("blackpill-f401ce", False),
        ("blackpill-f401ce", True),
        ("blackpill-f401ce --bin-safe", False),
        ("blackpill-f401ce --bin-safe", True),
        ("nucleo-f746zg", False),
        ("nucleo-f746zg", True),
    ],
)
def test_port_without_crashed_keeps_found_weights_through_idle_starts_and_hangs(
    products: Callable[[str], Product], board: str, hangs: bool
) -> None:
    chip = list_chips()[board]
    product = products("weights")
    image = product.sign_image(2)
    for idle_starts in range(1, 6):
        device = Device(product.firmware, chip, hanging_version=2 * hangs)
        device.flash[chip.layout.slots :][: len(image)] = list(image)
        for _ in range(idle_starts):
            device.start()
        versions = [infer(device, np.float32([1013]))[0] for _ in range(20)]
        assert set(versions) == {HANG if hangs else 2}  # such a port cannot tell the two apart


def work(device: Device) -> int:
    """Return the version that answers after a self-test and a trial, or else the error."""
    return [infer(device, np.float32([1013]))[0] for _ in range(40)][-1]


def write_firmware(device: Device, product: Product, keyring: Keyring) -> None:
    """Write a file that is padded with 0xff up to the slots, and start."""
    keys = [product.keys[key].public_key for key in keyring.trusted]
    device.set_firmware_keys(keys, product.roots[keyring.root].public_key, keyring.version)
    device.program(0, b"\xff" * device.chip.slots[0])
    device.start()


@pytest.mark.parametrize("board", ["blackpill-f401ce", "nucleo-l4r5zi", "nicla-vision"])
@pytest.mark.parametrize("tears_padding", [False, True])
@pytest.mark.parametrize(
    ("last_keyring", "is_sent", "answer"),
    [
        pytest.param(Keyring(2, (1,)), True, 2, id="retired"),
        pytest.param(Keyring(2, (1,)), False, 2, id="retired by the firmware"),
        pytest.param(Keyring(2, (1,), revoked=(0,)), True, NO_MODULE, id="revoked"),
    ],
)
def test_padded_file_after_a_rotation_keeps_a_module_unless_its_key_is_revoked(
    products: Callable[[str], Product],
    board: str,
    *,
    tears_padding: bool,
    last_keyring: Keyring,
    is_sent: bool,
    answer: int,
) -> None:
    product = products("code")
    device = Device(product.firmware, list_chips()[board], tears_padding=tears_padding)
    device.program(0, b"\xff" * device.flash.size)
    write_firmware(device, product, Keyring())
    assert (device.install(product.sign_image(2)), work(device)) == (0, 2)
    for keyring in (Keyring(1, (0, 1)), last_keyring)[: 1 + is_sent]:
        assert device.act(Action.TRUST, product.sign_key_list(keyring, 2)) == 0
    write_firmware(device, product, last_keyring)
    assert work(device) == answer
    assert device.install(product.sign_image(3, key=0)) == Result.NOT_SIGNED
    assert (device.install(product.sign_image(3, key=1)), work(device)) == (0, 3)
    assert not device.shared.broken_rule


def test_module_whose_key_no_list_names_is_reported_and_kept(
    products: Callable[[str], Product],
) -> None:
    product = products("code")
    device = Device(product.firmware, list_chips()["blackpill-f401ce"])
    write_firmware(device, product, Keyring())
    assert (device.install(product.sign_image(2)), work(device)) == (0, 2)
    assert device.act(Action.TRUST, product.sign_key_list(Keyring(1, (1,)), 2)) == 0
    write_firmware(device, product, Keyring(1, (1,)))
    assert work(device) == NO_MODULE
    assert (device.shared.fault, device.shared.fault_version) == (Fault.DAMAGED, 2)
    write_firmware(device, product, Keyring(1, (0, 1)))
    assert work(device) == 2


@pytest.mark.parametrize("knows_crashes", [False, True])
@pytest.mark.parametrize("fault", [Fault.REJECTED, Fault.FAILED_SELFTEST])
def test_last_module_outlasts_a_firmware_that_finds_it_and_blames_it(
    products: Callable[[str], Product], fault: Fault, knows_crashes: bool
) -> None:
    product = products("code")
    device = Device(product.firmware, list_chips()["blackpill-f401ce"], knows_crashes=knows_crashes)
    shared = device.shared
    write_firmware(device, product, Keyring())
    assert (device.install(product.sign_image(2)), work(device)) == (0, 2)
    if fault == Fault.REJECTED:
        shared.rejected_version = 2
    else:
        shared.failing_version, shared.fails_in_test = 2, True
    write_firmware(device, product, Keyring())
    assert (work(device), shared.fault, shared.fault_version) == (NO_MODULE, fault, 2)
    shared.rejected_version = shared.failing_version = 0
    device.start()
    assert (work(device), shared.fault) == (2, Fault.NONE)


@pytest.mark.parametrize("kind", ["weights", "code"])
def test_download_that_a_lost_journal_interrupts_may_come_again_after_a_theft(
    products: Callable[[str], Product], kind: str
) -> None:
    product = products(kind)
    device = Device(product.firmware, list_chips()["rpi-pico"], rejected_version=THIEFS_VERSION)
    write_firmware(device, product, Keyring())
    assert (device.install(product.sign_image(2)), work(device)) == (0, 2)
    assert device.install(product.sign_image(THIEFS_VERSION)) == 0
    device.start()  # so that the whole self-test runs in the next call
    assert (work(device), device.shared.fault) == (2, Fault.REJECTED)
    keyring = Keyring(1, (1,), revoked=(0,))
    assert device.act(Action.TRUST, product.sign_key_list(keyring, 2)) == 0
    image = product.sign_image(3, key=1)
    assert device.act(Action.WRITE, image[: len(image) // 2]) == 0
    write_firmware(device, product, keyring)
    assert device.install(product.sign_image(2, key=1)) == Result.NOT_NEWER
    assert device.install(image) == 0
    device.start()
    assert work(device) == 3


class Mutation(NamedTuple):
    """A change of the agent's source, and a pattern for the property that is then `broken`."""

    right: str
    wrong: str
    broken: str
    kind: str = "weights"


_MUTATIONS = {
    "no tombstone": Mutation("write_tombstone(agent, slot);", "", "not reported|has returned"),
    "no trial": Mutation(
        "slot | ON_TRIAL | FORMER_ON_TRIAL | IDLE_ON_TRIAL", "slot", "hanging|returned|another"
    ),
    "no key copies": Mutation(
        "= restore_key_list(agent)",
        "= UINT32_MAX",
        "other keys|another|has returned",
    ),
    "no restart": Mutation("+= inference->version != 0", "= 0", "reports an event"),
    "one page": Mutation("second + port->page_bytes", "second", "not the agent's"),
    "a reset in a pause counts": Mutation(
        "(latest.state & SUSPENDED_BITS) != 0", "false", "no further try", "code"
    ),
    "only the last pause shows that a firmware needs answers": Mutation(
        "agent->flags |= kept_flags;", "", "no further try", "code"
    ),
    "successes outlast crashes that are not recorded": Mutation(
        "agent->counters.crashes < MAX_RECORDED_CRASHES) {", "true) {", "is confirmed", "code"
    ),
    "fast ticks end a pause": Mutation("elapsed / TICKS_A_SECOND", "elapsed", "no pause", "code"),
    "weights for other code are erased": Mutation(
        "!= TINYMLAAS_DAMAGED", "== 0", "has cost the module|has returned|not reported"
    ),
    "every reset counts": Mutation(
        "agent->knows_crashes ? crashed : (agent->flags & IDLE_ON_TRIAL) != 0",
        "true",
        "is lost|too early|has returned|another module",
    ),
    "idle starts erase the factory's weights": Mutation(
        "agent->is_found && !agent->knows_crashes ?", "false ?", "has returned|another|last module"
    ),
    "the last module is erased": Mutation(
        "fault != TINYMLAAS_REVOKED",
        "fault == TINYMLAAS_ERRORS",
        "the last module|fault is",
        "code",
    ),
    "a found module that is rejected is erased": Mutation(
        "return agent->is_found ||", "return", "the last module", "code"
    ),
    "a former module that is rejected is erased": Mutation(
        " || agent->counters.version < agent->floor", "", "the last module", "code"
    ),
    "lists that the firmware knows are skipped": Mutation(
        "agent->key_list != 0 ? agent->key_list->version : 0;",
        "keys_version(agent);",
        "has returned|another module|is erased|cost the",
    ),
    "a padded journal is not erased": Mutation(
        "!erase_flash(port, place, port->page_bytes)",
        "true",
        "refused|replayed|another|returned|other keys",
    ),
    "a padded slot is not erased": Mutation(
        "(void)erase_flash(port, page, page_bytes);", "", "other keys are in force"
    ),
    "a key list is copied over another": Mutation(
        "(!is_erased(port, place, sizeof *copy))", "(false)", "ERASED_FLASH_ONLY"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", _MUTATIONS)
def test_lives_find_a_fault_that_is_put_back(
    products: Callable[[str], Product], name: str, tmp_path: Path
) -> None:
    mutation = _MUTATIONS[name]
    product = products(mutation.kind)
    product.export(agent := tmp_path / "agent")
    (file,) = (path for path in agent.glob("*.[ch]") if mutation.right in path.read_text())
    file.write_text(file.read_text().replace(mutation.right, mutation.wrong))
    firmware = build_firmware(agent)
    properties = find_broken_properties(product, firmware, 600)
    assert any(re.search(mutation.broken, name) for name in properties)


@pytest.mark.wide("GRU")
@pytest.mark.parametrize("kind", ["GRU", "LSTM", "audio"])
def test_good_updates_stay_and_answers_recover(kind: str, tmp_path: Path) -> None:
    module = compile_module(tmp_path, kind, updatable=True, int8_weights=kind == "LSTM")
    export_agent_sources(tmp_path / "agent", None, [SIGNER.public_key], module=module)
    firmware = build_firmware(tmp_path / "agent")
    # The trial is long enough to meet several bad readings.
    device = Device(firmware, list_chips()["rpi-pico"], trial_inferences=500)
    random = np.random.default_rng(UPDATES)
    clean = np.float32(random.normal(0, 0.3, (ROUND, module.manifest.inputs[0].spec.size)))
    weights = []
    for seed in (1, 2):
        write_classifier(tmp_path / "new.onnx", kind, 32, seed)
        weights.append(make_weights(tmp_path / "new.onnx", module, Options()).image)
    expected = [run_undisturbed(device, each, clean) for each in weights]
    assert not np.allclose(*expected, atol=0.1)

    running = 2  # the last undisturbed run has left these weights
    answers_of = {running: expected[1]}
    calm = compared = 0
    for version in range(3, 3 + UPDATES):
        new = weights[version % 2]
        if version % 3:
            answers_of[version] = expected[version % 2]
        else:
            new = with_wrong_last_answer(new)
        file = signed(new, SIGNER, version)
        cut = int(random.integers(1, 20)) if random.random() < 0.3 else 0
        device.shared.operations_left = cut
        device.act(Action.WRITE, file)
        device.shared.operations_left = 0
        assert device.install(file) == 0
        calm = 0 if cut else calm
        reset_at = random.integers(300) if random.random() < 0.5 else None
        for at, reading in enumerate(clean.copy()):
            if at == reset_at:
                device.start()
            if is_bad := random.random() < 0.01:
                reading[random.integers(reading.size) :] = random.choice(BAD)
            result, scores = infer(device, reading)
            calm = 0 if is_bad or at == reset_at or result != running else calm + 1
            assert device.shared.errors == 0
            if not (is_bad and result == NOT_FINITE):
                assert result in (running, max(answers_of))
                running = result
            if calm > MEMORY:
                assert abs(scores - answers_of[running][at]).max() < 1e-3
                compared += 1
        assert running == max(answers_of)
    assert compared > UPDATES * ROUND / 4


@pytest.mark.slow
@pytest.mark.parametrize("updatable", [False, True])
def test_image_and_rollout_warn_if_two_modules_exceed_a_hop(
    cli, updatable: bool, monkeypatch
) -> None:
    write_classifier(cli.home / "net.onnx", "GRU", 32, seed=0)
    words = ["compile", "net.onnx", "--board", "nucleo-l4r5zi", "--state", "h=H", "--first"]
    words += ["--compiler", "native", "--option", "steps=layers", *["--updatable"] * updatable]
    module = cli.home / "net-nucleo-l4r5zi.zip"
    printed = cli(*words, "--rate", "1000").out
    assert "the longest takes" in printed
    in_time = read_archive(module.read_bytes())
    assert not warn_of_short_hop(in_time)
    assert updatable or read_record(in_time).limits is None
    load = float(printed.partition("% of the processor")[0].split()[-1])
    assert cli(*words, "--rate", f"{1000 * 70 / load:.0f}").status == 0
    made = cli("image", *(["net.onnx", "--for"] if updatable else []), module, "-o", "new.tmi")
    assert "runs two modules" in made.out + made.err
    monkeypatch.setenv("TINYMLAAS_KEYS", str(cli.home / ".config/tinymlaas"))
    image = decode((cli.home / "new.tmi").read_bytes())
    for modules in ([], [module]) if updatable else ([],):
        remarks: list[str] = []
        ImageMaker(None, None, None, remarks).check_weights([image], modules, Options())
        assert sum("runs two modules" in each for each in remarks) == 1


def test_plain_stream_without_a_modelled_time_records_no_limits(cli) -> None:
    write_classifier(cli.home / "net.onnx", "GRU", 32, seed=0)
    words = ["compile", "net.onnx", "--board", "host", "--state", "h=H", "--rate", "10"]
    assert cli(*words, "--compiler", "native", "--first").status == 0
    assert read_record(read_archive((cli.home / "net-host.zip").read_bytes())).limits is None
