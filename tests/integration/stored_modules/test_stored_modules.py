"""Modules that earlier versions have built still take new weights, which run right in their code.

`scripts/stored_modules.py` adds a set. Never make one again to let this test pass.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.retrained_models import LOG_MEL, stretching
from tinymlaas.client.audit.recheck import _recheck_archive
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.models.reference import open_reference
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.updatable import linked_weights
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.updates.image_of_weights import run_weights_image
from tinymlaas.workers.build.verification.verification_results import OutputMismatch

MODULES = sorted(Path(__file__).parent.glob("*/*.zip"))
QUICK = ("int8-m4",)


def test_there_is_a_module_of_each_kind_for_each_core() -> None:
    kinds = {f"{kind}-{core}" for kind in ("int8", "float", "trees") for core in ("m4", "s3")}
    kinds |= {f"{kind}-m4" for kind in ("int16", "qdq", "stream", "features", "rounded")}
    kinds |= {"broadcasts-m55", "broadcasts-s3", "attention-m55", "gru-m4", "banded-m4"}
    kinds |= {f"float_{kind}-m4" for kind in ("broadcasts", "attention", "gru", "banded")}
    assert {each.stem for each in MODULES} >= {*kinds, "branched-rv32", "stretch-m4", "units-m4"}


@pytest.mark.parametrize(
    "path",
    [pytest.param(x, marks=[] if x.stem in QUICK else pytest.mark.slow) for x in MODULES],
    ids=lambda path: f"{path.parent.name}/{path.stem}",
)
def test_a_stored_module_computes_a_retrained_model(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path))
    module, kind = read_archive(path.read_bytes()), path.stem.partition("-")[0]
    format = ModelFormat.TFLITE if kind == "stretch" else ModelFormat.ONNX
    model = path.with_name(f"{kind}.{format}")
    x = np.load(path.with_name(f"{kind}.npy"))
    from_float = read_record(module).from_float or kind == "rounded"
    options = Options(calibration=x, accept_loss=True) if from_float else Options()
    made = image.decode(image.encode(make_weights(model, module, options).image))
    assert made.code_id == linked_weights(module).code_id

    first, *_, last = (each.spec for each in image.decode_tensors(made))
    x = x[:16]
    calls = x[0].size // first.size  # a stream takes a window in several hops
    given = x if kind == "features" else quantised(x, first)
    rows = [[row] for row in given.reshape(-1, *first.shape)]
    ran = run_weights_image(made, module, rows, from_environment().toolchain_cache)
    answers = ran.outputs[calls - 1 :: calls]
    scores = np.concatenate([to_real_values(outputs[-1], last) for outputs in answers])
    if kind == "features":
        x = tinymlaas.compute_features(LOG_MEL, x).reshape(16, 16, 8)
    runtime = open_reference(model.read_bytes(), format)
    wanted = [runtime.run([row[None]])[-1] for row in x]
    bound = 1e-5 if kind.startswith(("float", "trees", "stretch")) else 0.03
    assert np.abs(scores - np.concatenate(wanted)).mean() < bound


@pytest.mark.slow
def test_recheck_finds_a_released_module_that_gives_nan_for_flat_inputs() -> None:
    module = read_archive((Path(__file__).parent / "2027-01" / "stretch-m4.zip").read_bytes())
    store = MemoryStore()
    store.put(keys.blob_of(stretching(1)), stretching(1))
    with pytest.raises(OutputMismatch, match="flat or silent"):
        _recheck_archive(module, store, MemoryStore(), from_environment().toolchain_cache)
