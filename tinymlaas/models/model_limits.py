"""Defines how large a model may be. Checked before any code or library reads the file."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.board_limits import SMALL_BOARDS, BoardLimits

MAX_LOOP_STEPS = 1 << 15
# A summary leaves out the work of loops, so neither a board's limit nor a budget of inputs sees it.
MAX_LOOP_MACS = SMALL_BOARDS.macs


@dataclass(frozen=True)
class ModelLimits(BoardLimits):
    """Upper limits for reading a model, whatever its board is.

    Attributes:
        nodes: The operators in all graphs and subgraphs.
        tensor_bytes: In TFLite, the size of one tensor.
        visited: The flatbuffer tables and vector elements that are followed while verifying. A
            crafted file can refer to one table many times.
        summary_bytes: The summary as JSON. Names in a model may have any length; messages may not.
        fields: In ONNX, the fields in all protobuf messages.
        packed: In ONNX, the packed integers, except raw bytes.
        depth: In ONNX, the depth of nested messages. A branch of If takes three.
        tensors: In ONNX, the tensors of constants.
        functions: In ONNX, the functions that the model defines.
        elements: In TFLite, the elements of all shapes, names, quantisation parameters and index
            lists.
        rank: The dimensions of one tensor.
    """

    nodes: int = 10_000
    tensor_bytes: int = 512 * 1024 * 1024
    visited: int = 400_000
    summary_bytes: int = 1024 * 1024
    fields: int = 1_000_000
    packed: int = 16 * 1024 * 1024
    depth: int = 48
    tensors: int = 40_000
    functions: int = 1_000
    elements: int = 4_000_000
    rank: int = 16


DEFAULT_LIMITS = ModelLimits()


def long_loop_error(finding: str) -> UnsupportedModel:
    """Return the refusal of a loop with too many steps, which begins with the `finding`."""
    return UnsupportedModel(
        f"{finding}, and the limit is {MAX_LOOP_STEPS:,} steps: export the model for a shorter "
        "sequence, and keep its state with --state"
    )
