"""Runs a trained model's file with LiteRT or onnxruntime."""

from __future__ import annotations

import numpy as np
from ai_edge_litert.interpreter import Interpreter

import tinymlaas
from tinymlaas.models.onnx.ort import ort
from tinymlaas.prepare.training.model_files import INPUT


def run_file(result, windows):
    x = tinymlaas.compute_features(dict(result.features), windows) if result.features else windows
    if result.format == "onnx":
        session = ort.InferenceSession(result.model)
        return np.vstack([session.run(None, {INPUT: row.reshape(1, -1)})[0] for row in x])
    run = Interpreter(model_content=result.model)
    run.allocate_tensors()
    outputs = []
    for row in x:
        run.set_tensor(run.get_input_details()[0]["index"], row[None])
        run.invoke()
        outputs.append(run.get_tensor(run.get_output_details()[0]["index"]))
    return np.vstack(outputs)
