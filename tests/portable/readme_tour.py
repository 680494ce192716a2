"""What the README's install must do, on any system: ``python readme_tour.py README.md``.

It runs the README's example as it stands there, in the working folder, then compiles a pipeline, a
float and an int8 network, and trains on recordings. It needs only what the README's line installs.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import zlib
from pathlib import Path

import numpy as np

BOARD = "nucleo-f446re"
# Of what tflite-micro 0.dev20261023182759 computes in `check_int8_bits`. LiteRT gives another sum.
INT8_CHECKSUM = 1741799872


def run_example(readme: Path) -> None:
    (code,) = re.findall(r"```python\n(.*?)```", readme.read_text(encoding="utf-8"), re.DOTALL)
    # With -c, as in an interactive Python, a package in the working folder comes first.
    printed = subprocess.check_output([sys.executable, "-X", "utf8", "-c", code], encoding="utf-8")
    assert "verified" in printed, printed
    assert Path("iris-cmake/include/iris.h").is_file()


def compile_and_predict(model: object, rows: np.ndarray) -> np.ndarray:
    import tinymlaas

    module = tinymlaas.compile(model, BOARD, first=True, progress=False)
    assert module.report.verdict == "verified", module
    return np.asarray(module.predict(rows))


def check_pipeline() -> None:
    from sklearn import datasets, linear_model, pipeline, preprocessing

    x, y = datasets.load_wine(return_X_y=True)
    steps = preprocessing.StandardScaler(), linear_model.LogisticRegression()
    model = pipeline.make_pipeline(*steps).fit(x, y)
    assert compile_and_predict(model, x).tolist() == model.predict(x).tolist()


def check_layer_normalisation() -> None:
    from onnx import TensorProto, helper, numpy_helper

    random = np.random.default_rng(0)
    rows, weights, gain, bias = (
        random.normal(size=shape).astype(np.float32) for shape in ((5, 8), (8, 6), 6, 6)
    )
    nodes = [
        helper.make_node("MatMul", ["x", "weights"], ["hidden"]),
        helper.make_node("LayerNormalization", ["hidden", "gain", "bias"], ["y"]),
    ]
    x, y = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, size])
        for name, size in (("x", 8), ("y", 6))
    )
    named = {"weights": weights, "gain": gain, "bias": bias}
    constants = [numpy_helper.from_array(value, name) for name, value in named.items()]
    graph = helper.make_graph(nodes, "network", [x], [y], constants)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    hidden = rows @ weights
    centred = hidden - hidden.mean(axis=1, keepdims=True)
    wanted = centred / np.sqrt(hidden.var(axis=1, keepdims=True) + 1e-5) * gain + bias
    got = compile_and_predict(model.SerializeToString(), rows)
    np.testing.assert_allclose(got.reshape(wanted.shape), wanted, atol=1e-4)


def check_int8_bits(model: Path) -> None:
    """Fail if a newer package changes an int8 module's bits, even if its reference agrees."""
    import tinymlaas

    module = tinymlaas.compile(model, BOARD, first=True, progress=False)
    assert (module.report.verdict, module.report.bit_exact) == ("verified", True), module
    images = np.random.RandomState(0).randint(-128, 128, (100, 1, 1, 8, 8)).astype(np.int8)
    steps = np.round(np.asarray(module.predict(images, output=0)) * 256).astype(np.uint8)
    assert zlib.crc32(steps.tobytes()) == INT8_CHECKSUM


def check_training() -> None:
    random = np.random.default_rng(0)
    for name, turn in (("slow", 0.4), ("fast", 1.8)):
        (folder := Path("recordings", name)).mkdir(parents=True)
        for number in range(12):
            readings = np.sin(turn * np.arange(64) + random.uniform(0, 7))
            np.savetxt(folder / f"{number}.csv", readings, "%.3f", header="accX", comments="")
    quick = "--rate 50 --window 16 --effort 0.1 --first"
    words = f"-X utf8 -m tinymlaas train recordings/ --board {BOARD} {quick}".split()
    printed = subprocess.check_output([sys.executable, *words], encoding="utf-8")
    assert "verified" in printed, printed


if __name__ == "__main__":
    os.environ["TINYMLAAS_NO_SANDBOX"] = "1"  # as the README says for machines that cannot have it
    run_example(Path(sys.argv[1]))
    check_pipeline()
    check_layer_normalisation()
    check_int8_bits(Path(sys.argv[1]).parent / "examples/digits/digits_int8.tflite")
    check_training()
    print(f"5 modules are verified; this is {sys.platform}")
