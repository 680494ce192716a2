"""One firmware takes successive weights on each kind of core, and answers as LiteRT does."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import numpy as np
import pytest
from ai_edge_litert.interpreter import Interpreter, OpResolverType

from tests.integration.devices.weights_rig import Crashed, Rig
from tests.support.cli.runner import Cli
from tests.support.project.project import ROOT
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive

pytestmark = pytest.mark.slow
DIGITS = ROOT / "examples" / "digits" / "digits_int8.tflite"
INSTRUCTION_ACCESS_VIOLATION = 1  # IACCVIOL in the CFSR (Armv7-M Architecture Reference Manual)


def _interpreter(model: bytes) -> Interpreter:
    made = Interpreter(
        model_content=model, experimental_op_resolver_type=OpResolverType.BUILTIN_REF
    )
    made.allocate_tensors()
    return made


def _with_other_weights(model: bytes, seed: int) -> bytes:
    loaded, rng = _interpreter(model), np.random.default_rng(seed)
    for tensor in loaded.get_tensor_details():
        if tensor["dtype"] is np.int8 and tensor["quantization_parameters"]["scales"].size > 1:
            old = loaded.get_tensor(tensor["index"])
            new = (old + rng.normal(0, 25, old.shape)).clip(-127, 127).astype(np.int8)
            model = model.replace(old.tobytes(), new.tobytes())
    return model


def _answers(model: bytes, inputs: np.ndarray) -> np.ndarray:
    loaded, found = _interpreter(model), []
    for sample in inputs:
        loaded.set_tensor(loaded.get_input_details()[0]["index"], sample)
        loaded.invoke()
        found.append(loaded.get_tensor(loaded.get_output_details()[0]["index"]))
    return np.stack(found)


def _compile(cli: Cli, board: str) -> Path:
    one_variant = ("--option", "objective=latency")
    ran = cli("compile", DIGITS, "--board", board, "--updatable", *one_variant, "-o", "out")
    assert ran.status == 0, ran.err
    (module,) = (cli.home / "out").glob("*.zip")
    return module


# retrained/test_one_firmware.py has RV32 and the ESP32-S3.
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "lpc55s69-evk", "esp32-devkitc"])
def test_one_firmware_gives_the_outputs_of_each_set_of_weights(
    cli: Cli, cache: Path, tmp_path: Path, board: str
) -> None:
    module = _compile(cli, board)
    archive = read_archive(module.read_bytes())
    models = [DIGITS.read_bytes(), *(_with_other_weights(DIGITS.read_bytes(), n) for n in range(3))]
    shape = archive.manifest.inputs[0].spec.shape
    inputs = np.random.default_rng(0).integers(-128, 128, (12, *shape), np.int8)
    made = [None]
    for model in models[1:]:
        (cli.home / "new.tflite").write_bytes(model)
        ran = cli("image", "new.tflite", "--for", module, "-o", "new.tmi")
        assert ran.status == 0, ran.err
        made.append(image.decode((cli.home / "new.tmi").read_bytes()))
    rig = Rig(archive, tmp_path / "rig", cache)
    found = rig.run([(each, [inputs]) for each in made])

    expected = [_answers(model, inputs) for model in models]
    assert len({each.tobytes() for each in expected}) == 4
    for version, (answers, wanted) in enumerate(zip(found, expected, strict=True), 1):
        assert (answers.version, answers.fault) == (version, 0)
        assert answers.compared == (len(inputs) if version > 1 else 0)
        np.testing.assert_array_equal(answers.outputs[0], wanted)
    for slot in (0, 1) * rig.has_mpu:
        rig.execute_slot(slot, protected=False)
        with pytest.raises(Crashed, match="HardFault") as crash:
            rig.execute_slot(slot, protected=True)
        assert int(re.findall(r"0x\w+", str(crash.value))[-1], 16) == INSTRUCTION_ACCESS_VIOLATION


def test_agent_for_a_module_builds_by_its_cmake_file(cli: Cli) -> None:
    module = _compile(cli, "host")
    wrong = cli("agent", "agent", "--for", module, "--board", "xiao-esp32s3")
    assert "the module is for host, but xiao-esp32s3 has xtensa-lx7" in wrong.err
    assert cli("agent", "agent", "--for", module).status == 0
    (cli.home / "main.cpp").write_text(
        '#include "updater.h"\n#include "tinymlaas_code.h"\n'
        'extern "C" void firmware_agent_start();\n'
        "int main() { firmware_agent_start(); return !TINYMLAAS_CODE.linked; }\n"
    )
    (cli.home / "CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 3.16)\nproject(firmware C CXX)\nadd_subdirectory(agent)\n"
        "add_executable(firmware main.cpp)\ntarget_link_libraries(firmware tinymlaas_agent)\n"
    )
    for words in (("-Bbuild", "-DCMAKE_C_FLAGS=-Wall -Werror"), ("--build", "build")):
        subprocess.run(["cmake", *words], cwd=cli.home, check=True)
