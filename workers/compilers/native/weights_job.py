"""The sandbox job that encodes new weights. Only the sandbox imports the compiler for it."""

from __future__ import annotations

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.weights_layout import WeightsLayout


def encode_weights(layout: WeightsLayout, model: bytes, summary: ModelSummary) -> bytes:
    """Return the weights of `model` as bytes, arranged in an updatable module's `layout`.

    The model must have static shapes. Raises as `encode_model` does if it does not fit the layout.
    """
    from tinymlaas.workers.compilers.native.compile_model import encode_model

    return encode_model(layout, model, summary.format, summary)
