"""A model of one operator, with the interpreter that is its reference."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.running import OPTIMISED, Oracle, assert_equal, compiled
from tinymlaas.compiler.lower.table import C_KERNEL_ONLY_OPERATORS
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import Graph, Tensor, to_tflite
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import summarise

CHECKED = (*OPTIMISED, "-fsanitize=undefined", "-fsanitize-undefined-trap-on-error")


class Case:
    """A graph in which every operator's result is an output, and the limits of its inputs."""

    def __init__(self):
        self.graph, self.limits = Graph([]), []

    def input(self, shape, dtype, affine=None, limits=None):
        self.graph.inputs.append(Tensor(shape, np.dtype(dtype), affine=affine))
        whole = np.dtype(dtype).kind in "iu"
        ends = (np.iinfo(dtype).min, np.iinfo(dtype).max) if whole else (0, 1)
        self.limits.append(limits or ends)
        return self.graph.inputs[-1]

    def op(self, name, *inputs, affine=None, **how):
        y = self.graph.add(name, *inputs, **how)
        y.affine = affine or next((x.affine for x in inputs if x.dtype == y.dtype), None)
        self.graph.outputs.append(y)
        return y

    def check(self, folder, reference=None, runs=20):
        data, rng = to_tflite.write(self.graph), np.random.default_rng(0)
        for use in summarise(data, ModelFormat.TFLITE).operators:
            assert use.name in C_KERNEL_ONLY_OPERATORS[use.dtype]
        module = compiled(data, folder, flags=CHECKED)
        run = (reference or litert)(data, len(self.graph.outputs))
        for _ in range(runs):
            inputs = [
                rng.integers(*ends, x.shape, endpoint=True).astype(x.dtype)
                for x, ends in zip(self.graph.inputs, self.limits, strict=True)
            ]
            assert_equal(module.run(inputs), run(inputs))


def litert(data, outputs):
    return TfliteReference(data).run


def tflm(data, outputs):
    oracle = Oracle(data)
    return lambda inputs: oracle.run(inputs, outputs)
