"""An application of TensorFlow Lite Micro takes weights from the agent, on QEMU's Cortex-M4."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import numpy as np
import pytest

from tests.integration.journeys.deliveries import fill_in_port
from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import M4
from tests.support.cli.runner import Cli
from tests.support.compiler.operators.options import (
    AddOptions,
    CallOnceOptions,
    FullyConnectedOptions,
    VarHandleOptions,
)
from tests.support.compiler.operators.schema import Model, Op, T
from tinymlaas.models.tflite import tflm_host

pytestmark = pytest.mark.slow

SAMPLES = np.random.default_rng(0).uniform(-1, 1, (12, 8)).astype(np.float32)
# The faults of `enum tinymlaas_fault`.
ERRORS = 3
REJECTED = 4
_FLAGS = (
    f"{builds.M4}hard -Wall -Wextra -Werror -fno-exceptions -DTINYMLAAS_WITHOUT_LWM2M "
    "-Iagent -Inet-tflm/src -I."
)
_DENSE = FullyConnectedOptions(0, 0, False, 0, False)


# The scale and zero point of the input and of the output. Training 1 is linked, the ranges of 2 and
# 3 are far wider, and those of 4 lie within the tolerance. Each later one exceeds a single end.
_QUANTISATIONS = {
    1: ((0.01, 7), (0.04, -5)),
    2: ((0.02, 14), (0.06, -10)),
    3: ((0.03, 21), (0.08, -15)),
    4: ((0.0102, 12), (0.025, 20)),
    5: ((0.01, 27), (0.04, -5)),
    6: ((0.01, 7), (0.04, -25)),
}
FOLLOW = "net_tflm_follow_scales();"


def make_int8_model(training: int) -> bytes:
    """Each training has other weights, scales and zero points."""
    of_input, of_output = _QUANTISATIONS[training]
    weights = np.random.default_rng(training).integers(-127, 128, (3, 8), np.int8)
    model = Model()
    source = model.input(T((1, 8), "int8", *of_input))
    constant = model.add(T((3, 8), "int8", 0.01, 0, weights))
    result = T((1, 3), "int8", *of_output)
    model.outputs.append(model.op("FULLY_CONNECTED", (source, constant, -1), result, _DENSE))
    return model.to_bytes()


def make_summing_model(factor: float) -> bytes:
    """A float model with state: it gives `factor` times the sum of all its inputs so far."""
    start = Model()
    variable = start.add(T((), "resource"))
    zeros = start.add(T((1, 2), "float32", data=np.zeros((1, 2), np.float32)))
    start.operators.append(Op("VAR_HANDLE", (), (variable,), VarHandleOptions("", "sum")))
    start.operators.append(Op("ASSIGN_VARIABLE", (variable, zeros), ()))
    model = Model(others=[start], operators=[Op("CALL_ONCE", (), (), CallOnceOptions(1))])
    row = T((1, 2), "float32")
    source = model.input(row)
    handle = model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "sum")))
    before = model.op("READ_VARIABLE", (handle,), row)
    total = model.op("ADD", (before, source), row, AddOptions(0, False))
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, total), ()))
    weights = model.add(T((1, 2), "float32", data=np.full((1, 2), factor, np.float32)))
    result = T((1, 1), "float32")
    model.outputs.append(model.op("FULLY_CONNECTED", (total, weights, -1), result, _DENSE))
    return model.to_bytes()


def answer_with_tflm(training: int) -> np.ndarray:
    """Return the real outputs for `SAMPLES` by TFLM's own Python package."""
    if not tflm_host.available():
        pytest.skip("TFLM's wheel is not installed")
    reference = tflm_host.load(make_int8_model(training))
    source = reference.get_input_details(0)["quantization_parameters"]
    result = reference.get_output_details(0)["quantization_parameters"]
    inputs = (np.round(SAMPLES / source["scales"]) + source["zero_points"]).astype(np.int8)
    outputs = np.concatenate([tflm_host.run(reference, [row[None]], 1)[0] for row in inputs])
    return (outputs - result["zero_points"]).astype(np.float32) * result["scales"]


class Firmware:
    """Links all objects of an export and an agent, as Arduino and Zephyr do."""

    def __init__(self, user: Cli, folder: Path, model: bytes) -> None:
        self.folder = folder
        self._user = user
        self.export(model)
        self._command(f"agent agent --for net-{M4}.zip --board {M4}")
        fill_in_port(folder / "agent/port.c")
        self._compile("agent")
        self._compile("net-tflm")

    def export(self, model: bytes) -> None:
        (self.folder / "net.tflite").write_bytes(model)
        self._command(f"compile net.tflite --board {M4} --first --updatable --export tflm")

    def make_update(self, model: bytes, version: int) -> str:
        """Return the statement that installs the weights of `model`."""
        (self.folder / "new.tflite").write_bytes(model)
        self._command(f"image new.tflite --for net-{M4}.zip --version {version} -o new.tmi")
        return f"Install({{{', '.join(map(str, (self.folder / 'new.tmi').read_bytes()))}}});"

    def run(self, *statements: str) -> str:
        (self.folder / "scenario.h").write_text("\n".join(statements))
        application = builds.STAND_INS / "tflm_with_agent.cpp"
        objects = self.folder.glob("*-objects/*.o")
        printed = builds.gcc_m4(self.folder, _FLAGS, application, *objects, "-lstdc++")
        assert printed.strip().endswith("done"), printed
        return printed

    def replace_export(self, model: bytes) -> None:
        self.export(model)
        self._compile("net-tflm")

    def _command(self, line: str) -> None:
        ran = self._user(*line.split(), cwd=self.folder)
        assert ran.status == 0, ran.err

    def _compile(self, library: str) -> None:
        sources = (self.folder / library).rglob("*.c*")
        units = [path for path in sources if path.suffix in (".c", ".cpp")]
        builds.run("arm-none-eabi-gcc", *_FLAGS.split(), "-c", *units, cwd=self.folder)
        objects = self.folder / f"{library}-objects"
        objects.mkdir(exist_ok=True)
        for path in self.folder.glob("*.o"):
            shutil.move(path, objects / path.name)


def infer(label: str, samples: np.ndarray = SAMPLES, function: str = "Infer") -> str:
    rows = (", ".join(f"{value:.9e}f" for value in row) for row in samples)
    return "\n".join(f'{function}("{label}", {{{row}}});' for row in rows)


def read_rows(printed: str, label: str) -> np.ndarray:
    lines = re.findall(rf"^{label} (.*)", printed, re.MULTILINE)
    return np.array([line.split() for line in lines], np.float32)


@pytest.fixture(scope="module")
def firmware(user: Cli, tmp_path_factory: pytest.TempPathFactory) -> Firmware:
    return Firmware(user, tmp_path_factory.mktemp("firmware"), make_int8_model(1))


@pytest.fixture(scope="module")
def second_training(firmware: Firmware) -> str:
    return firmware.make_update(make_int8_model(2), version=2)


def test_application_takes_new_weights_and_goes_back_from_rejected_ones(
    firmware: Firmware, second_training: str
) -> None:
    printed = firmware.run(
        FOLLOW,
        "Setup(); tinymlaas_confirm(tinymlaas::InferenceOf(*interpreter));",
        infer("before-agent"),
        "firmware_agent_start();",
        infer("linked"),
        second_training,
        'Invoke("self-test"); PrintStatus(); Invoke("kept-input"); Invoke("kept-input");',
        infer("second"),
        "PrintStatus();",
        firmware.make_update(make_int8_model(3), version=3),
        'Invoke("ignored"); Invoke("ignored");',
        infer("third", SAMPLES[:3]),
        "interpreter->Reset(); tinymlaas_reject(tinymlaas::InferenceOf(*interpreter));",
        'PrintStatus(); Invoke("ignored");',
        infer("back"),
        "firmware_agent_start(); Setup();",
        infer("restarted"),
    )
    linked, second, third = map(answer_with_tflm, (1, 2, 3))
    expected = {
        "before-agent": linked,
        "linked": linked,
        "self-test": linked[-1:],
        "second": second,
        "third": third[:3],
        "back": second,
        "restarted": second,
    }
    for label, answers in expected.items():
        np.testing.assert_array_equal(read_rows(printed, label), answers, err_msg=label)
    # This input was written with the former scale, so it is rounded twice.
    np.testing.assert_allclose(read_rows(printed, "kept-input"), second[[-1, -1]], atol=0.07)
    assert read_rows(printed, "status").tolist() == [[1, 0], [0, 0], [0, REJECTED]]
    assert read_rows(printed, "compared")[1] >= len(SAMPLES)


def test_application_that_reads_its_scales_once_is_right_after_an_update(
    firmware: Firmware,
) -> None:
    printed = firmware.run(
        "firmware_agent_start(); Setup();",
        infer("linked", function="InferWithFirstScales"),
        firmware.make_update(make_int8_model(4), version=2),
        'Invoke("self-test");',
        infer("new", function="InferWithFirstScales"),
        "PrintStatus();",
    )
    np.testing.assert_array_equal(read_rows(printed, "linked"), answer_with_tflm(1))
    # Two steps of the new output, as inputs are rounded twice, and half a step of the linked one.
    np.testing.assert_allclose(read_rows(printed, "new"), answer_with_tflm(4), atol=0.071)
    assert read_rows(printed, "status").tolist() == [[0, 0]]


@pytest.mark.parametrize("training", [2, 5, 6])
def test_weights_that_the_kept_scales_would_saturate_never_answer(
    firmware: Firmware, training: int
) -> None:
    printed = firmware.run(
        "firmware_agent_start(); Setup();",
        firmware.make_update(make_int8_model(training), version=2),
        infer("answer", function="InferWithFirstScales"),
        "PrintStatus();",
    )
    np.testing.assert_array_equal(read_rows(printed, "answer"), answer_with_tflm(1))
    assert read_rows(printed, "status").tolist() == [[0, REJECTED]]
    assert printed.count("need a wider range") == 1


def test_wider_weights_that_an_earlier_firmware_has_confirmed_are_converted(
    firmware: Firmware, second_training: str
) -> None:
    printed = firmware.run(
        FOLLOW,
        "firmware_agent_start(); Setup();",
        second_training,
        'Invoke("self-test");',
        infer("trial"),
        "net_tflm_keep_scales(); firmware_agent_start(); Setup();",
        infer("second"),
        'printf("scales %g %g\\n", input->params.scale, output->params.scale);',
    )
    assert "scales 0.01 0.04" in printed
    assert printed.count("need a wider range") == 1
    # One step of the new output, and half a step of the linked one.
    np.testing.assert_allclose(read_rows(printed, "second"), answer_with_tflm(2), atol=0.081)


@pytest.mark.parametrize(("mode", "training", "fault"), [(FOLLOW, 2, 0), ("", 1, REJECTED)])
def test_weights_that_answer_before_their_trial_after_a_reset_are_checked_too(
    firmware: Firmware, second_training: str, mode: str, training: int, fault: int
) -> None:
    """Most applications halt for good if AllocateTensors or Invoke fails."""
    printed = firmware.run(
        mode,
        "firmware_agent_start(); Setup();",
        second_training,
        "firmware_agent_start(); firmware_agent_start(); Setup();",
        'if (!input) { puts("done"); return 0; }',
        infer("answer"),
        "PrintStatus();",
    )
    assert "allocated 0" not in printed
    np.testing.assert_array_equal(read_rows(printed, "answer"), answer_with_tflm(training))
    assert read_rows(printed, "status").tolist() == [[0, fault]]


def test_small_arena_loses_only_the_comparison(firmware: Firmware, second_training: str) -> None:
    (needed,) = re.findall(r"too small; bytes needed: (\d+)", firmware.run(FOLLOW, "Setup(100);"))
    printed = firmware.run(
        FOLLOW,
        f'firmware_agent_start(); Setup({needed}); puts("smallest");',
        "size_t bytes = 100; do Setup(++bytes); while (!input);",
        second_training,
        'Invoke("ignored"); Invoke("ignored");',
        infer("second"),
        'PrintStatus(); printf("guards %x %x\\n", arena[0], arena[bytes + 1]);',
    )
    assert printed.partition("smallest")[0].strip() == "allocated 1"
    assert f"cannot be compared; arena bytes needed: {needed}" in printed
    assert "guards a5 a5" in printed
    np.testing.assert_array_equal(read_rows(printed, "second"), answer_with_tflm(2))


def test_model_with_state_goes_back_from_weights_that_overflow(user: Cli, tmp_path: Path) -> None:
    """The input must be ordinary: the agent excuses an overflow after a huge reading."""
    firmware = Firmware(user, tmp_path, make_summing_model(1))
    add_three = 'Infer("sum", {1, 2});'
    printed = firmware.run(
        "firmware_agent_start(); Setup();",
        add_three * 2,
        "interpreter->Reset();",
        add_three,
        firmware.make_update(make_summing_model(1e30), version=2),
        'Invoke("self-test");',
        add_three * 2,
        'Infer("sum", {1e10f, 0});' * 3,
        "PrintStatus();",
        add_three * 2,
    )
    sums = read_rows(printed, "sum").ravel().tolist()
    assert sums == pytest.approx([3, 6, 3, 3e30, 6e30, *[np.inf] * 3, 3, 6])
    assert read_rows(printed, "status").tolist() == [[0, ERRORS]]

    firmware.replace_export(make_summing_model(2))
    printed = firmware.run("Setup();")
    assert "the agent was written for another module" in printed
    assert "allocated 0" in printed


def test_agent_that_cannot_serve_the_interface_stops_the_build(
    firmware: Firmware, tmp_path: Path
) -> None:
    agent = shutil.copytree(firmware.folder / "agent", tmp_path / "agent")
    header = agent / "module_weights.h"
    header.write_text(header.read_text().replace("#define TINYMLAAS_CODE_HAS_AGENT", ""))
    unit = firmware.folder / "net-tflm/src/module/net_module.c"
    said = builds.run("gcc", "-fsyntax-only", "-Iagent", unit, cwd=tmp_path, check=False)
    assert "run 'tinymlaas agent --for' again" in said
