"""Defines how large a model may be. Checked before any code or library reads the file."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.errors import UnsupportedModel

MAX_LOOP_STEPS = 1 << 15


@dataclass(frozen=True)
class ModelLimits:
    """Upper limits for a model. All are far beyond a microcontroller's flash.

    `file_bytes` is the size of the file, `nodes` the number of operators in all (sub)graphs,
    `tensor_bytes` the size of one tensor. `visited` is the number of flatbuffer tables and vector
    elements that are followed while verifying, since a crafted file can refer to one table many
    times. `activation_bytes` limits the estimated RAM and `macs` the work of one inference, since
    the reference has to run it too. `summary_bytes` limits the summary as JSON: names in a model
    may have any length, messages may not.

    For an ONNX file's protobuf: `fields` in all messages, `packed` integers except raw bytes,
    `depth` of nested messages (a branch of If takes three), `tensors` of constants, `functions`
    defined in the model. For a TFLite file: `elements` of all shapes, names, quantisation
    parameters and index lists. For a tensor: `rank`, its number of dimensions.
    """

    file_bytes: int = 64 * 1024 * 1024
    nodes: int = 10_000
    tensor_bytes: int = 256 * 1024 * 1024
    visited: int = 400_000
    activation_bytes: int = 64 * 1024 * 1024
    macs: int = 5_000_000_000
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
