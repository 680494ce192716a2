"""How often a few samples stop an int8 model that is not harmed.

    python benchmarks/chance_losses.py --samples DIR [--mlperf DIR] [--draws N]

Five classifiers are quantised: MLPerf Tiny's kws and ic, the example's digits, and two small
networks that are trained here. The folder of --samples has these files, each with `x` and `labels`:

- ``kws_speakers_fit.npz`` and ``kws_speakers_check.npz``: Speech Commands, as MFCC;
- ``cifar10_fit.npz`` and ``cifar10_check.npz``;
- ``st_har.npz`` and ``mitbih_beats.npz``: windows, of which `test` marks those that are held out.

Both forms of a model run once on all its test samples. From these, 30, 100 and 300 are drawn with
replacement, and judged as those of ``--data`` are, with labels and without. A stopped model is
given in mixed precision or in float, or is rejected.
"""

from __future__ import annotations

import argparse
import io
import sys
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
from ai_edge_litert.interpreter import Interpreter, OpResolverType
from onnx import TensorProto, helper, numpy_helper
from sklearn.neural_network import MLPClassifier

from tests.support.models import mlperf
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.data.evaluate.limits import check_default_limits
from tinymlaas.data.evaluate.meanings import Array, Context, infer_meanings
from tinymlaas.models.onnx.ort import ort
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.repair import describe_suspicion
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

DIGITS = Path(__file__).parents[1] / "examples" / "digits"
SIZES = (30, 100, 300)
CALIBRATION_SAMPLES = 200


class Case(NamedTuple):
    """A float model, samples to calibrate it with, and other samples with their labels."""

    name: str
    model: bytes
    calibration: Array
    inputs: Array
    labels: Array


def train_network(inputs: Array, labels: Array) -> bytes:
    """Return a network with one hidden layer and a softmax, as ONNX."""
    with warnings.catch_warnings(action="ignore"):
        network = MLPClassifier((48,), max_iter=30, random_state=0).fit(inputs, labels)
    arrays = dict(zip(("w0", "w1", "b0", "b1"), network.coefs_ + network.intercepts_, strict=True))
    graph = helper.make_graph(
        [
            helper.make_node("Gemm", ["x", "w0", "b0"], ["sums"]),
            helper.make_node("Relu", ["sums"], ["hidden"]),
            helper.make_node("Gemm", ["hidden", "w1", "b1"], ["logits"]),
            helper.make_node("Softmax", ["logits"], ["y"]),
        ],
        "network",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, (1, inputs.shape[1]))],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, (1, len(network.classes_)))],
        [numpy_helper.from_array(array.astype(np.float32), name) for name, array in arrays.items()],
    )
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def list_cases(samples: Path, models: Path) -> Iterator[Case]:
    """Yield the five models with their samples."""
    for name, model, calibration, test in (
        ("kws", models / "kws_fp32.tflite", "kws_speakers_fit.npz", "kws_speakers_check.npz"),
        ("ic", models / "ic_fp32.tflite", "cifar10_fit.npz", "cifar10_check.npz"),
        ("digits", DIGITS / "digits.onnx", "calibration_digits.npz", "test_digits.npz"),
    ):
        folder = DIGITS if name == "digits" else samples
        arrays = np.load(folder / test)
        calibration_inputs = np.load(folder / calibration)["x"]
        yield Case(name, model.read_bytes(), calibration_inputs, arrays["x"], arrays["labels"])
    for name in ("st_har", "mitbih_beats"):
        arrays = np.load(samples / f"{name}.npz")
        is_test = arrays["test"].astype(bool)
        labels = arrays["labels"]
        inputs = arrays["x"].reshape(len(labels), -1).astype(np.float32)
        inputs = (inputs - inputs[~is_test].mean()) / inputs[~is_test].std()
        model_file = train_network(inputs[~is_test], labels[~is_test])
        yield Case(name, model_file, inputs[~is_test], inputs[is_test], labels[is_test])


def run_model(model: bytes, inputs: Array) -> Array:
    """Return a model's real outputs, from onnxruntime or LiteRT."""
    if model[4:8] != b"TFL3":
        session = ort.InferenceSession(model)
        (spec,) = session.get_inputs()
        rows = inputs.astype(np.float32).reshape(-1, 1, *spec.shape[1:])
        return np.concatenate([session.run(None, {spec.name: row})[0] for row in rows])
    resolver = OpResolverType.BUILTIN_WITHOUT_DEFAULT_DELEGATES
    interpreter = Interpreter(model_content=model, experimental_op_resolver_type=resolver)
    interpreter.allocate_tensors()
    (source,) = interpreter.get_input_details()
    (result,) = interpreter.get_output_details()
    scale, zero_point = source["quantization"]
    if scale:
        inputs = np.clip(np.rint(inputs / scale) + zero_point, -128, 127)
    outputs = []
    for row in inputs.astype(source["dtype"]):
        interpreter.set_tensor(source["index"], row.reshape(source["shape"]))
        interpreter.invoke()
        outputs.append(interpreter.get_tensor(result["index"]).astype(np.float32))
    scale, zero_point = result["quantization"]
    return (np.concatenate(outputs) - zero_point) * np.float32(scale or 1)


def quantise_plainly(case: Case) -> bytes:
    """Return the model in plain int8."""
    file = io.BytesIO()
    step = max(len(case.calibration) // CALIBRATION_SAMPLES, 1)
    np.savez(file, x=case.calibration[::step].astype(np.float32))
    request = QuantisationRequest(case.model, case.name, file.getvalue(), "fit.npz", precisions=())
    with tempfile.TemporaryDirectory() as scratch:
        return quantise(request, Path(scratch)).model


def is_stopped(original: Array, module: Array, labels: Array | None) -> bool:
    """Return whether the product stops a model that has these outputs on the samples of --data."""
    context = Context(["y"], labels=labels)
    meanings = infer_meanings([original], context)
    evaluator = Evaluator([], slice(None), [original], context, meanings, Criteria())
    outputs = [[row] for row in module]
    evaluation = evaluator(outputs)
    suspicion = describe_suspicion(evaluator, outputs, evaluation)
    return bool(check_default_limits(evaluation).broken or find_stops([suspicion or ""]))


def main() -> None:
    """Print a row for each model."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--samples", type=Path, required=True)
    parser.add_argument("--draws", type=int, default=400)
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    generator = np.random.default_rng(0)
    sizes = " | ".join(map(str, SIZES))
    print(f"| model | samples | loss | changed answers | labelled: {sizes} | unlabelled: {sizes} |")
    for case in list_cases(arguments.samples, arguments.mlperf):
        original = run_model(case.model, case.inputs)
        module = run_model(quantise_plainly(case), case.inputs)
        before = original.argmax(axis=1)
        after = module.argmax(axis=1)
        loss = np.mean(before == case.labels) - np.mean(after == case.labels)
        cells = [case.name, f"{len(before):,}", f"{loss:.1%}", f"{np.mean(before != after):.1%}"]
        for has_labels in (True, False):
            for size in SIZES:
                stops = [
                    is_stopped(
                        original[rows], module[rows], case.labels[rows] if has_labels else None
                    )
                    for rows in generator.integers(len(before), size=(arguments.draws, size))
                ]
                cells.append(f"{np.mean(stops):.1%}")
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
