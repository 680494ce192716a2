"""Modules as images: linked for no address, run in the simulator, signed."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
import tflite

from tests.integration.scheduler.services import MLPERF
from tests.support.cli.runner import Cli
from tests.support.compiler.operators.schema import Model, T
from tests.support.devices.images import signed
from tests.support.devices.onnx_scale_models import QDQ
from tests.support.devices.onnx_scale_models import model as onnx_model
from tests.support.models import mlperf
from tests.support.module.image.compiled_digits import module
from tests.support.project.project import DIGITS
from tests.support.workers.build.networks import build_with
from tinymlaas.contract.errors import Rejection
from tinymlaas.devices import delta
from tinymlaas.module.archive import read_archive
from tinymlaas.module.image import scales
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.key_folder import signing_key
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.storage import keys
from tinymlaas.workers.build.delivery.device_image import make_image
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler


@pytest.mark.wide("rpi-pico", "nucleo-l4r5zi", "hifive1-revb", "host")
@pytest.mark.parametrize(
    "board", ["rpi-pico", "nucleo-f103rb", "nucleo-l4r5zi", "mps3-an547", "hifive1-revb", "host"]
)
def test_an_image_computes_what_its_module_does(board: str, cache: Path) -> None:
    archive = module(board, cache)
    made = make_image(archive, cache)  # which holds its outputs against the golden ones
    before = archive.manifest.verification
    assert before is not None
    assert made.ran.machine == before.machine
    if before.instructions is not None:
        assert made.ran.instructions == pytest.approx(before.instructions, rel=0.02, abs=200)
    assert made.image.arena_bytes == archive.manifest.arena.size


@pytest.mark.wide("rpi-pico", "hifive1-revb")
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico", "hifive1-revb"])
def test_a_module_with_generic_kernels_has_an_image(board: str, cache: Path) -> None:
    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    model, generic = (DIGITS / "digits_int8.tflite").read_bytes(), {"specialise": "off"}
    outcome, store, _ = build_with(
        compiler, model, "n.tflite", cache, "portable", board, options=generic
    )
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    assert make_image(archive, cache).image.arena_bytes == archive.manifest.arena.size


def test_an_image_has_the_scales_that_only_onnx_operators_state(cache: Path) -> None:
    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    outcome, store, _ = build_with(compiler, onnx_model(*QDQ), "n.onnx", cache, "portable", "host")
    assert outcome.archive_digest is not None, outcome.report.reasons
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    assert scales(make_image(archive, cache).image) == "0.5@-3->0.25@0"


def test_an_image_for_avr_runs_at_its_slots_address(cache: Path) -> None:
    archive = module("arduino-mega2560", cache)
    low, high = (make_image(archive, cache, address).image for address in (0x2100, 0x30000))
    assert (low.address, high.address) == (0x2100, 0x30000)
    assert low.content != high.content
    for address, said in ((None, "with --address"), (0x2001, "multiple"), (0x3FE00, "beyond")):
        with pytest.raises(Rejection, match=said):
            make_image(archive, cache, address)


def test_an_image_for_avr_may_have_a_softmax(cache: Path) -> None:
    archive = module("arduino-mega2560", cache, (DIGITS / "digits_int8.tflite").read_bytes())
    assert make_image(archive, cache, 0x10000).image.address == 0x10000


def test_an_image_for_avr_may_have_a_single_layer_with_a_table(cache: Path) -> None:
    model = Model()
    source = model.input(T((1, 300), scale=0.1, zero=5))
    model.outputs.append(model.op("LOGISTIC", [source], T((1, 300), scale=1 / 256, zero=-128)))
    archive = module("arduino-mega2560", cache, model.to_bytes())
    assert make_image(archive, cache, 0x10000).image.address == 0x10000


def test_image_command_signs_with_the_local_key(caches: Path, tmp_path: Path) -> None:
    cli, own = Cli(tmp_path, caches), {"TINYMLAAS_KEYS": str(tmp_path / "keys")}
    digits = DIGITS / "digits.onnx"
    cli("compile", digits, "--board", "nucleo-l4r5zi", "--first", **own)
    file = tmp_path / "digits.tmi"
    done = cli("image", "digits-nucleo-l4r5zi.zip", "-o", file, "--version", "5", "--json", **own)
    assert done.status == 0, done.err
    assert (done.json["version"], done.json["bytes"]) == (5, file.stat().st_size)
    key = signing_key(tmp_path / "keys", LOCAL_BUILDER).signer.public_key
    image_signature.verify(file.read_bytes(), [key])


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not MLPERF.is_dir(), reason=mlperf.MISSING)
def test_delta_for_slightly_changed_kws_weights_is_small(cache: Path) -> None:
    before = (MLPERF / "kws_int8.tflite").read_bytes()
    after, chance = bytearray(before), np.random.default_rng(0)
    model = tflite.Model.GetRootAs(after)
    for tensor in map(model.Subgraphs(0).Tensors, range(model.Subgraphs(0).TensorsLength())):
        buffer = model.Buffers(tensor.Buffer())
        if tensor.Type() == tflite.TensorType.INT8 and buffer.DataLength():
            weights = buffer.DataAsNumpy().view(np.int8)
            steps = chance.choice([-1, 0, 1], weights.size, p=[0.15, 0.7, 0.15])
            weights[:] = np.clip(weights + steps, -127, 127)
    signer = LocalSigner.generate()
    old, new = (
        signed(make_image(module("nucleo-l4r5zi", cache, bytes(each)), cache).image, signer)
        for each in (before, after)
    )
    size = len(delta.encode(old, new, 1))
    print(f"{size} of {len(new)} bytes")
    assert 2000 < size <= 0.15 * len(new)
