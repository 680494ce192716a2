"""A model of Keras is compiled as int8 alone if it comes with samples, otherwise as float."""

import io
import zipfile

import numpy as np

from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.user_files.excerpts import UserFile


def keras_file() -> UserFile:
    sink = io.BytesIO()
    with zipfile.ZipFile(sink, "w") as archive:
        for name in ("metadata.json", "config.json", "model.weights.h5"):
            archive.writestr(name, "{}")
    return UserFile.of(sink.getvalue(), "")


def samples() -> bytes:
    sink = io.BytesIO()
    np.savez(sink, x=np.zeros((2, 3), np.float32))
    return sink.getvalue()


def test_keras_model_with_samples_is_compiled_only_as_int8():
    asked = Options(board="host", name="har", calibration=samples())
    order, _ = make_farm_order("one", keras_file(), asked)
    assert order.calibration is not None
    assert order.calibration.only
    order, _ = make_farm_order("one", b"\x08\x08", asked)  # as an ONNX file begins
    assert order.calibration is not None
    assert not order.calibration.only


def test_keras_model_without_samples_is_sent_as_float():
    order, _ = make_farm_order("one", keras_file(), Options(board="host", name="har"))
    assert order.calibration is None
    assert order.float_races
