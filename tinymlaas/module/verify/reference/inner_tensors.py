"""The reference's intermediate tensors and state, with which a module's arena is compared.

A saturated score hides most faults of the layers before it, and so does a pooling layer.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import TensorId, list_state_tensor_ids, list_tensor_ids
from tinymlaas.module.verify.reference.runners import ModelFiles

# The limits on what is recorded for one model: bytes in all, tensors, and samples.
MAX_BYTES = 16 << 20
MAX_TENSOR_IDS = 512
MAX_SAMPLES = 512
_FIRST = 64  # samples that are all kept, since a slow simulator runs no more
_ITEM_BYTES = {"INT8": 1, "UINT8": 1, "INT16": 2}


@dataclass(frozen=True)
class InnerTensors:
    """The reference's intermediate tensors for some of the test samples.

    Attributes:
        tensor_ids: Where each tensor is in the model.
        samples: The indices of the samples after which the tensors were recorded.
        arrays: For each tensor id, its values after those samples.
    """

    tensor_ids: tuple[TensorId, ...] = ()
    samples: tuple[int, ...] = ()
    arrays: tuple[Array, ...] = ()

    def head(self, count: int) -> InnerTensors:
        """Return a copy with only the values recorded for samples whose index is below `count`."""
        end = bisect_left(self.samples, count)
        return InnerTensors(
            self.tensor_ids, self.samples[:end], tuple(a[:end] for a in self.arrays)
        )

    def is_consistent(self, count: int) -> bool:
        """Return whether the fields agree in length, and stay within the limits on size.

        The sample indices must also ascend, and be below `count`.
        """
        return (
            len(self.tensor_ids) == len(self.arrays) <= MAX_TENSOR_IDS
            and len(self.samples) <= MAX_SAMPLES
            and list(self.samples) == sorted(n for n in set(self.samples) if 0 <= n < count)
            and all(array.shape[:1] == (len(self.samples),) for array in self.arrays)
            and sum(array.nbytes for array in self.arrays) <= MAX_BYTES
        )


def plan_inner_tensors(files: ModelFiles, count: int) -> tuple[list[TensorId], list[int]]:
    """Choose which intermediate integer tensors of a TFLite model to record for verification.

    Returns their (operator, output) indices, and the indices of those of the `count` samples at
    which to record them. If there are too many, the last tensors are taken, since those stay in a
    module's arena.
    """
    from tinymlaas.models.tflite.model import read_tflite

    data = files.static
    model_format = files.summary.format
    graph = read_tflite(data).graphs[0]
    tensor_ids = list[TensorId]()
    size = 0
    for layer, output in sorted(
        {*list_tensor_ids(data, model_format), *list_state_tensor_ids(data, model_format)}
    )[::-1]:
        operator = graph.operators[layer]
        variables = (n for n in operator.inputs if n >= 0 and graph.tensors[n].variable)
        # The state that an operator keeps in variable inputs is numbered after its outputs.
        written = (*operator.outputs, *variables)
        if output >= len(written):  # an assignment, whose value is another operator's output
            continue
        tensor = graph.tensors[written[output]]
        nbytes = prod(tensor.shape) * _ITEM_BYTES.get(tensor.type, 0)
        # One sample gets at most an eighth of the bytes, so that eight samples always fit.
        if nbytes and size + nbytes <= MAX_BYTES // 8 and len(tensor_ids) < MAX_TENSOR_IDS:
            tensor_ids.append((layer, output))
            size += nbytes
    sample_count = min(MAX_BYTES // max(size, 1), MAX_SAMPLES, count)
    # Record the first samples without gaps, and spread the others evenly over the rest.
    leading = min(_FIRST, sample_count // 2)
    spread = np.linspace(leading, count - 1, sample_count - leading).round().astype(int)
    return tensor_ids[::-1], [*range(leading), *spread.tolist()]
