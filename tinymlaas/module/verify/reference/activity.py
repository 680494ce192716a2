"""Measures which channels a test input activates in a model, to guide the search for inputs.

A wrong weight shows only while its channel is active, and a wrong clamp only while it saturates.
The logits show how near a class is to winning, where its score is still rounded to 0.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import TensorId
from tinymlaas.module.verify.reference.decisions import SIGMOID, SOFTMAX, guess_scores_output

# The limits on what is observed: tensors, their elements together, and the channels of each.
_MAX_TENSORS = 48
_MAX_ELEMENTS = 1 << 20
_MAX_CHANNELS = 512
_ALL_CHANNELS = 0.25  # the weight of a whole tensor's saturation, beside that of its channels


@dataclass(frozen=True)
class WatchedTensors:
    """The intermediate tensors that the search for test inputs observes.

    Attributes:
        tensor_ids: Where those tensors are in the model.
        logits: Which of them holds the logits, if any.
        channel_axis: The channel axis of tensors with more than two axes.
    """

    tensor_ids: tuple[TensorId, ...] = ()
    logits: int | None = None
    channel_axis: int = -1

    @staticmethod
    def choose(
        summary: ModelSummary, tensor_ids: Sequence[TensorId], tensors: Sequence[Array]
    ) -> WatchedTensors:
        """Choose which of the `tensor_ids` to observe; `tensors` are example values."""
        numeric = [
            (tensor_id, tensor.size)
            for tensor_id, tensor in zip(tensor_ids, tensors, strict=True)
            if tensor.size
            and (tensor.dtype.kind == "f" or tensor.dtype.name in ("int8", "uint8", "int16"))
        ]
        softmaxes_and_sigmoids = (
            use for use in summary.operators if use.name in (*SOFTMAX, *SIGMOID)
        )
        last_squashing_layer = max(
            (index for use in softmaxes_and_sigmoids for index in use.indices), default=-1
        )
        classes = summary.outputs[guess_scores_output(summary)].size
        # The logits are the last tensor with one value a class before the last softmax or sigmoid.
        logits = [
            tensor_id
            for tensor_id, size in numeric
            if tensor_id[0] < last_squashing_layer and size == classes
        ][-1:]
        stride = max(len(numeric) // _MAX_TENSORS, sum(n for _, n in numeric) // _MAX_ELEMENTS) + 1
        sampled_tensor_ids = [
            tensor_id for tensor_id, size in numeric[::stride] if size <= _MAX_ELEMENTS
        ]
        axis = 1 if summary.format is ModelFormat.ONNX else -1
        return WatchedTensors((*logits, *sampled_tensor_ids), 0 if logits else None, axis)

    def only_logits(self) -> WatchedTensors:
        """Return a copy that observes only the logits, which is cheap enough for long sequences."""
        return (
            WatchedTensors()
            if self.logits is None
            else WatchedTensors((self.tensor_ids[self.logits],), 0)
        )

    def measure_activity(self, tensors: Sequence[Array]) -> Array:
        """Return a coverage vector for one input, from its observed `tensors`.

        Each entry stands for a condition, such as "channel 3 saturates", and is 0 unless the input
        meets it. Each tensor has the same weight, however many channels it has.
        """
        coverage_parts = [np.zeros(0, np.float32)]
        for tensor in tensors:
            rows = np.moveaxis(tensor, self.channel_axis, -1) if tensor.ndim > 2 else tensor
            rows = rows.reshape(-1, rows.shape[-1] if rows.ndim else 1)[:, :_MAX_CHANNELS]
            high, low = rows.max(axis=0), rows.min(axis=0)
            # `states` has conditions for each channel, and `ends` for the whole tensor. A float
            # channel can be positive or not. An integer channel can be active, rise above a quarter
            # of its range, and saturate at either end.
            if tensor.dtype.kind == "f":
                states = [high > 0, low <= 0]
                ends = []
            else:
                least, greatest = np.iinfo(tensor.dtype).min, np.iinfo(tensor.dtype).max
                lowest, highest = low == least, high == greatest
                active = (high > least) & (low < greatest)
                states = [
                    active,
                    active & (high > least + (greatest - least) // 4),
                    lowest,
                    highest,
                ]
                ends = [lowest.any(), highest.any()]
            coverage_parts += [np.concatenate(states) / np.float32(len(high))]
            coverage_parts += [np.array(ends, np.float32) * _ALL_CHANNELS]
        return np.concatenate(coverage_parts, dtype=np.float32)


def pick_by_coverage(features: Array, count: int) -> list[int]:
    """Greedily pick the `count` rows of `features` that add the most coverage.

    This is the greedy heuristic for weighted maximum coverage: each turn takes the row with the
    largest ``row @ weights``. A covered feature keeps a quarter of its weight, since one input
    seldom shows a small fault.
    """
    weights = np.ones(features.shape[1])
    picked = list[int]()
    is_unpicked = np.ones(len(features), bool)
    for _ in range(min(count, len(features))):
        # Rounded, as linear algebra libraries differ in their last digits.
        gains = np.where(is_unpicked, np.round(features @ weights, 9), -1)
        picked.append(int(gains.argmax()))
        is_unpicked[picked[-1]] = False
        weights[features[picked[-1]] > 0] /= 4
        # Rescale, so that the heaviest feature of the unpicked rows has the weight 1 again.
        weights /= weights[features[is_unpicked].any(axis=0)].max(initial=1e-6)
        np.minimum(weights, 1, out=weights)
    return picked
