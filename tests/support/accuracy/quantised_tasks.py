"""Quantises the model of a kind of task, and runs it in float and in int8."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import numpy as np
from ai_edge_litert.interpreter import Interpreter, OpResolverType

from tinymlaas.contract.results.quantisation import Quantised
from tinymlaas.models.onnx.ort import ort
from tinymlaas.prepare.quantise import repair
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

HEALTHY, DAMAGED = 0.01, 0.05


def run_float(model: bytes, x: np.ndarray) -> np.ndarray:
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    session = ort.InferenceSession(model, options)
    return np.concatenate([session.run(None, {"x": each[None]})[0] for each in x])


def run_quantised(model: bytes, x: np.ndarray) -> np.ndarray:
    plain = OpResolverType.BUILTIN_WITHOUT_DEFAULT_DELEGATES
    runner = Interpreter(model_content=model, experimental_op_resolver_type=plain)
    runner.allocate_tensors()
    (given,), (result,) = runner.get_input_details(), runner.get_output_details()
    if (steps := given["quantization"])[0]:
        ends = np.iinfo(given["dtype"])
        x = np.clip(np.rint(x / steps[0]) + steps[1], ends.min, ends.max)
    rows = []
    for each in x.astype(given["dtype"]):
        runner.set_tensor(given["index"], each[None])
        runner.invoke()
        rows.append(runner.get_tensor(result["index"]).astype(np.float32))
    scale, zero = result["quantization"]
    return (np.concatenate(rows) - zero) * (scale or 1)


def quantise_and_keep_plain(request: QuantisationRequest) -> tuple[Quantised, bytes]:
    """Return the quantiser's result, and the plain int8 model that it has tried first."""
    write, written = repair.write_quantised_tflite, []

    def keep(*given):
        written.append(write(*given))
        return written[-1]

    with mock.patch.object(repair, "write_quantised_tflite", keep):
        return quantise(request, Path()), written[0]
