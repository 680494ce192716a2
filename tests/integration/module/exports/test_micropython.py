"""A real MicroPython, conda-forge's Unix port, imports an export and runs it."""

from __future__ import annotations

import json
import platform
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.integration.module.exports.builds import run
from tests.integration.module.exports.conftest import Modules
from tests.support.cli.runner import Cli
from tests.support.compiler import onnx_networks
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.micropython import check_exportable
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import MICROPYTHON
from tinymlaas.module.golden_vectors import decode_golden

_PROGRAM = shutil.which("micropython", path=ROOT / ".cache/micropython/bin") or shutil.which(
    "micropython"
)
_NEEDS_X86 = pytest.mark.skipif(
    platform.machine() != "x86_64", reason=optional("needs an x86-64 machine")
)
_NEEDS_MICROPYTHON = pytest.mark.skipif(
    _PROGRAM is None, reason="needs MicroPython: scripts/cluster-tools.sh"
)
_CLASSES = [*"abcdefgh", 'quote"\\', "größe"]
# The heap is locked, so that any allocation of an inference raises MemoryError.
_RUN_SAMPLES = """
import json, micropython, net
from array import array
def run_locked(sample):
    micropython.heap_lock()
    output = net.run(sample)
    micropython.heap_unlock()
    return list(output)
samples = [array(net.INPUTS[0].typecode, each) for each in json.load(open("../samples.json"))]
outputs = [run_locked(each) for each in samples]
net.reset()
again = run_locked(bytearray(samples[0]))
refused = 0
for wrong in (samples[0][:-1], array("i", bytearray(samples[0])), [0], None):
    try:
        net.run(wrong)
    except ValueError:
        refused += 1
print(json.dumps([outputs, again, refused, net.CLASSES, net.STATEFUL, tuple(net.OUTPUTS[0])]))
"""
_RUN_FILE = """
import net
assert net.self_test()
sample = net.new_array(net.INPUTS[0])
with open("../given.bin", "rb") as given, open("../got.bin", "wb") as got:
    while given.readinto(sample):
        got.write(net.run(sample))
"""


def _stream(folder: Path) -> tuple[str | Path, ...]:
    n = onnx_networks.Net(1, 3, 8)
    (folder / "stream.onnx").write_bytes(n.model(n.dense(n("Flatten", "x"), 10, 24)))
    return folder / "stream.onnx", "--stream", "2", "--time-axis", "2"


@pytest.mark.slow
@_NEEDS_X86
@_NEEDS_MICROPYTHON
@pytest.mark.parametrize("kind", ["int8", "float stream"])
def test_micropython_computes_the_golden_outputs_without_allocating(
    kind: str, user: Cli, tmp_path: Path
) -> None:
    model = (ROOT / "examples/digits/digits_int8.tflite",) if kind == "int8" else _stream(tmp_path)
    options = ("--board", "host", "--compiler", "native", "--name", "net", "--first")
    further = ("--labels", ",".join(_CLASSES), "--export", "micropython")
    ran = user("compile", *model, *options, *further, cwd=tmp_path)
    assert ran.status == 0, ran.err
    archive, package = (
        read_archive((tmp_path / "net-host.zip").read_bytes()),
        tmp_path / "net-micropython",
    )
    golden = decode_golden(archive.members)
    samples = golden.inputs[0].reshape(golden.samples, -1).tolist()
    (package / "samples.json").write_text(json.dumps(samples))

    printed = run(_PROGRAM, "-c", _RUN_SAMPLES, cwd=package / "lib")
    outputs, again, refused, classes, stateful, tensor = json.loads(printed)
    wanted = golden.outputs[0].reshape(golden.samples, -1)
    assert np.array(outputs) == pytest.approx(wanted, abs=1e-5 * np.ptp(wanted.astype(float)))
    assert (again, refused, classes, stateful) == (outputs[0], 4, _CLASSES, kind != "int8")
    spec = archive.manifest.outputs[0].spec
    scale = (spec.quantization.scale, spec.quantization.zero_point) if kind == "int8" else (1, 0)
    assert (tensor[0], tuple(tensor[2]), tuple(tensor[4:])) == (spec.name, spec.shape, scale)

    # The scope flags come last. With relocations (0x10), the loader would never free the code.
    assert (package / "lib/net_code.mpy").read_bytes()[-1] == 0

    example = (_PROGRAM, "-c", (package / "example.py").read_text())
    assert "golden samples are right" in run(*example, cwd=package / "lib")
    known = package / "lib/net_golden.bin"
    known.write_bytes(known.read_bytes()[:-1] + bytes([known.read_bytes()[-1] ^ 0x40]))
    assert "FAILED" in run(*example, cwd=package / "lib")


@pytest.mark.slow
@_NEEDS_X86
@_NEEDS_MICROPYTHON
def test_micropython_takes_and_returns_float16_as_numbers(user: Cli, tmp_path: Path) -> None:
    # No shipped compiler has such tensors, so the example plugin is changed to negate them.
    program = shutil.copytree(ROOT / "examples/plugin", tmp_path / "plugin") / "elementwise.py"
    text = program.read_text().replace("float32", "float16").replace("(float *)", "(uint16_t *)")
    program.write_text(text.replace('"-{0}"', '"{0} ^ 0x8000"'))
    x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT16, [16, 16]) for name in "xy")
    graph = helper.make_graph([helper.make_node("Neg", ["x"], ["y"])], "net", [x], [y])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    (tmp_path / "net.onnx").write_bytes(model.SerializeToString())
    options = ("--board", "host", "--compiler", "elementwise", "--first", "--export", "micropython")
    ran = user("compile", "net.onnx", *options, cwd=tmp_path, TINYMLAAS_COMPILERS="plugin")
    assert ran.status == 0, ran.err
    # Every float16, the ties between them, and float32 of any size.
    every = np.arange(1 << 16, dtype=np.uint16).view(np.float16).astype(np.float32)
    others = np.random.default_rng(0).integers(1 << 32, size=1 << 16, dtype=np.uint32)
    with np.errstate(all="ignore"):
        given = np.concatenate([every, (every + np.roll(every, 1)) / 2, others.view(np.float32)])
        wanted = -given.astype(np.float16).astype(np.float32)
    given.tofile(tmp_path / "net-micropython/given.bin")
    run(_PROGRAM, "-c", _RUN_FILE, cwd=tmp_path / "net-micropython/lib")
    got = np.fromfile(tmp_path / "net-micropython/got.bin", np.float32)
    np.testing.assert_array_equal(got, wanted)


def test_micropython_export_is_refused_where_only_sources_are_packed(modules: Modules) -> None:
    with pytest.raises(UsageError, match="download the module, and run 'tinymlaas export'"):
        make_files(read_archive(modules("digits").read_bytes()), MICROPYTHON, PackageMetadata())


@pytest.mark.parametrize("name", ["network", "machine", "lambda"])
def test_micropython_export_refuses_a_name_that_micropython_uses(name, modules: Modules) -> None:
    archive = read_archive(modules("digits").read_bytes())
    check_exportable(archive)
    renamed = replace(archive, manifest=archive.manifest.model_copy(update={"name": name}))
    with pytest.raises(UsageError, match="compile it with another --name"):
        check_exportable(renamed)
