"""A device meets bad readings, good and bad updates, new firmware and power cuts, in long runs."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest

import tinymlaas
from benchmarks.small_streams import write_classifier
from tests.integration.devices.lives.device import HANG, Action, Device, build_firmware, list_chips
from tests.integration.devices.lives.life import LINKED, NO_MODULE, BrokenProperty, Life
from tests.integration.devices.lives.product import Product, with_wrong_last_answer
from tests.unit.devices.bench import SIGNER
from tests.unit.devices.images import signed
from tinymlaas.client.fleet_images import ImageMaker
from tinymlaas.client.new_weights import make_weights
from tinymlaas.contract.requests.options import Options
from tinymlaas.devices.export import export_agent_sources
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.image import Image, decode
from tinymlaas.module.record import read_record
from tinymlaas.tools.module_tools.images import warn_of_short_hop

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
    device.flash.fill(0xFF)
    device.start()
    assert device.install(signed(weights, SIGNER, 2)) == 0
    return [infer(device, each)[1] for each in (*readings, *readings)][len(readings) :]


@pytest.fixture(scope="module")
def products(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Product]:
    """Gives the product whose images are "weights" or "code"."""

    @cache
    def make(kind: str) -> Product:
        folder = tmp_path_factory.mktemp(kind)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TINYMLAAS_STORE", str(folder / "store"))
            patch.setenv("TINYMLAAS_KEYS", str(folder / "keys"))
            return Product(folder, updatable=kind == "weights")

    return make


@pytest.mark.parametrize(
    ("kind", "lives"),
    [
        ("weights", 20),
        ("code", 10),
        pytest.param("weights", 300, marks=pytest.mark.slow),
        pytest.param("code", 150, marks=pytest.mark.slow),
    ],
)
def test_device_comes_through_its_life(
    products: Callable[[str], Product], kind: str, lives: int
) -> None:
    product = products(kind)
    for seed in range(lives):
        Life(product, product.firmware, seed).live()


@pytest.mark.parametrize(
    ("board", "hangs"),
    [
        ("blackpill-f401ce", False),
        ("blackpill-f401ce", True),
        ("blackpill-f401ce --bin-safe", False),
        ("nucleo-f746zg", False),
        ("nucleo-f746zg", True),
    ],
)
def test_port_without_crashed_keeps_a_found_image_unless_it_hangs(
    products: Callable[[str], Product], board: str, hangs: bool
) -> None:
    chip = list_chips()[board]
    product = products("weights")
    image = product.sign_image(2)
    is_bin_safe = "--bin-safe" in board
    for idle_starts in range(1, 8):
        device = Device(product.firmware, chip, hanging_version=2 * hangs)
        device.flash[chip.layout.slots :][: len(image)] = list(image)
        for _ in range(idle_starts):
            device.start()
        versions = [infer(device, np.float32([1013]))[0] for _ in range(20)]
        # Every third start holds it back, if a firmware can have covered the journal.
        assert (versions[0] == NO_MODULE) == (idle_starts % 3 == 0 and not is_bin_safe)
        if hangs:
            assert versions.count(HANG) <= 5
            assert versions[-10:] == [LINKED] * 10
        else:
            assert versions[1:] == [2] * 19


class Fault(NamedTuple):
    """A change of the agent's `file`, and a pattern for the property that is then `broken`."""

    file: str
    right: str
    wrong: str
    broken: str


_FAULTS = {
    "no tombstone": Fault("slots_recovery.h", "write_tombstone(agent, slot);", "", "has returned"),
    "no trial": Fault(
        "slots_recovery.h",
        "ON_TRIAL | FORMER_ON_TRIAL | IDLE_ON_TRIAL",
        "0",
        "hanging|returned|another",
    ),
    "no key copies": Fault(
        "slots_recovery.h", "restore_key_list(agent)", "UINT32_MAX", "revoked|returned"
    ),
    "no restart": Fault(
        "slots_selftest.h", "+= inference->version != 0", "= 0", "reports an event"
    ),
    "one page": Fault("slots_overlap.h", "second + port->page_bytes", "second", "not the agent's"),
    "idle starts count as crashes": Fault(
        "slots_recovery.h", "INSTALLED | FOUND_BIT", "INSTALLED", "another module runs|has returned"
    ),
    "found image is never given up": Fault(
        "slots_trial.h", "agent->counters.crashes++;", "", "keeps hanging"
    ),
    "weights for other code are erased": Fault(
        "slots_recovery.h", "!= TINYMLAAS_DAMAGED", "== 0", "has cost the module|has returned"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", _FAULTS)
def test_lives_find_a_fault_that_is_put_back(
    products: Callable[[str], Product], name: str, tmp_path: Path
) -> None:
    fault = _FAULTS[name]
    product = products("weights")
    product.export(agent := tmp_path / "agent")
    source = (agent / fault.file).read_text()
    assert fault.right in source
    (agent / fault.file).write_text(source.replace(fault.right, fault.wrong))
    firmware = build_firmware(agent)
    with pytest.raises(BrokenProperty, match=fault.broken):
        [Life(product, firmware, seed).live() for seed in range(300)]


@pytest.mark.parametrize(
    ("kind", "rounds"),
    [
        ("GRU", 10),
        *(pytest.param(x, 100, marks=pytest.mark.slow) for x in ("GRU", "LSTM", "audio")),
    ],
)
def test_good_updates_stay_and_answers_recover(kind: str, rounds: int, tmp_path: Path) -> None:
    module = compile_module(tmp_path, kind, updatable=True, int8_weights=kind == "LSTM")
    export_agent_sources(tmp_path / "agent", None, [SIGNER.public_key], module=module)
    firmware = build_firmware(tmp_path / "agent")
    # The trial is long enough to meet several bad readings.
    device = Device(firmware, list_chips()["rpi-pico"], trial_inferences=500)
    random = np.random.default_rng(rounds)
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
    for version in range(3, 3 + rounds):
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
    assert compared > rounds * ROUND / 4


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
