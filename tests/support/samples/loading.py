"""Loads samples from a file's bytes, for tests that have only a model's inputs."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, Samples, load
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader


def load_samples(
    data: bytes, name: str, specs: Sequence[TensorSpec], limit: int | None = None
) -> Samples:
    """Read the first `limit` samples of a file's `data` for inputs of `specs`.

    Raises:
        UsageError: see `load`.
    """
    return load(ExcerptReader(Excerpt.whole(data)), name, ModelTensors(specs), limit).to_samples()
