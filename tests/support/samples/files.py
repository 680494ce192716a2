"""Files of samples as people save them, and what is read from them."""

from __future__ import annotations

import io
from typing import Any

import numpy as np

from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.data.samples import ModelTensors, Samples, load
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader


def npz(**arrays: Any) -> bytes:
    file = io.BytesIO()
    np.savez(file, **arrays)
    return file.getvalue()


def npy(array: Any) -> bytes:
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def spec(*shape: int, name: str = "image", dtype: DType = DType.FLOAT32) -> TensorSpec:
    return TensorSpec(name=name, shape=shape, dtype=dtype)


def int8(*shape: int, low: float, high: float) -> TensorSpec:
    """An input that was calibrated with numbers from `low` to `high`."""
    scale = (high - low) / 255
    found = Quantization(scale=scale, zero_point=round(-128 - low / scale))
    return TensorSpec(name="image", shape=shape, dtype=DType.INT8, quantization=found)


def read(
    data: bytes,
    *inputs: TensorSpec,
    output: TensorSpec | None = None,
    name: str = "d.npz",
    limit: int | None = None,
    **said: Any,
) -> Samples:
    return load(
        ExcerptReader(Excerpt.whole(data)), name, ModelTensors(inputs, output, **said), limit
    ).to_samples()


def values(found: Samples, number: int = 0) -> np.ndarray:
    """All samples of one input."""
    return np.stack([sample[number] for sample in found.samples])
