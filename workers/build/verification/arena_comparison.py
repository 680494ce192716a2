"""Compares the tensors and state that inferences leave in a module's arena with the reference's.

The arena is the module's working memory. `inner` holds the intermediate tensors of the reference
interpreter for some samples; its `tensor_ids` are pairs of a layer and the position of its output.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.compiler import MAX_SHOWN_BYTES, VisibleTensor
from tinymlaas.contract.module.coverage import VISIBLE_PATH
from tinymlaas.contract.wire import parse_stored
from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.layer_differences import to_module_layout
from tinymlaas.module.verify.reference.inner_tensors import InnerTensors
from tinymlaas.module.verify.run import can_show_arena


class ArenaView(Model):
    """The intermediate `tensors` that can be read from a bit-exact module's arena of `size` bytes.

    It is stored in the module's archive, so that they can also be checked on a user's samples.
    """

    tensors: tuple[VisibleTensor, ...] = ()
    size: int = 0

    @staticmethod
    def from_members(members: Mapping[str, bytes]) -> ArenaView:
        """Read the list of checkable tensors from an archive's files; empty if it has none."""
        stored = members.get(VISIBLE_PATH)
        return ArenaView() if stored is None else parse_stored(stored, ArenaView)

    def to_members(self) -> dict[str, bytes]:
        """Return this list of tensors as a JSON file for the archive, by path; {} if empty."""
        return {VISIBLE_PATH: self.model_dump_json().encode()} if self.tensors else {}

    def samples_to_show(self, inner: InnerTensors, target: CapabilityClass) -> Sequence[int]:
        """Return the indices of the samples after which the simulator should dump the arena."""
        if not can_show_arena(target) or not self.count_compared(inner):
            return ()
        return inner.samples[: MAX_SHOWN_BYTES // max(self.size, 1)]

    def count_compared(self, inner: InnerTensors) -> int:
        """Return how many of the arena's tensors have reference values in `inner`."""
        return len(list(self._pair_with(inner)))

    def _pair_with(self, inner: InnerTensors) -> Iterator[tuple[VisibleTensor, Array]]:
        arrays = dict(zip(inner.tensor_ids, inner.arrays, strict=True))
        for tensor in self.tensors:
            if (reference_array := arrays.get((tensor.layer, tensor.output))) is not None:
                yield tensor, reference_array

    def find_difference(self, inner: InnerTensors, arenas: Sequence[bytes]) -> str:
        """Describe the first tensor in which `arenas` differ from the reference; "" if none does.

        Raises:
            CompilerCrashed: a visible tensor does not have the size or type of the model's.
        """
        if not arenas:
            return ""
        memory = np.frombuffer(b"".join(arenas), np.uint8).reshape(len(arenas), -1)
        for tensor, arrays in self._pair_with(inner):
            spec = tensor.tensor.spec
            offset = tensor.tensor.offset
            module_values = memory[:, offset : offset + spec.nbytes].copy().view(spec.dtype.value)
            # Only the elements from `start` to `end` are still intact when an inference ends.
            wrong_counts = (
                module_values != _to_visible_rows(tensor, arrays[: len(arenas)], module_values)
            )[:, tensor.start : tensor.end].sum(axis=1)
            if wrong_counts.any():
                return (
                    f"layer {tensor.layer} {tensor.operator} {spec.name!r} differs after "
                    f"{np.count_nonzero(wrong_counts):,} of {len(wrong_counts):,} calls, in up to "
                    f"{wrong_counts.max():,} of {tensor.end - tensor.start:,} values"
                )
        return ""


def _to_visible_rows(tensor: VisibleTensor, arrays: Array, like: Array) -> Array:
    """Return the reference's `arrays` in the module's order, with the shape and type of `like`."""
    try:
        rows = np.stack([to_module_layout(tensor, array).ravel() for array in arrays])
    except (IndexError, ValueError):
        rows = np.zeros(0)
    if (rows.shape, rows.dtype) != (like.shape, like.dtype):
        raise CompilerCrashed(
            f"the compiler says that its tensor {tensor.tensor.spec.name!r} is the model's tensor "
            f"after layer {tensor.layer}, but their shapes or types differ"
        )
    return rows
