"""Reads samples from a user's file inside the sandbox."""

from __future__ import annotations

import os
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.data.samples.loading import Samples, load_excerpt
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.user_files.excerpts import UserFile


def read_samples(
    file: UserFile, tensors: ModelTensors, limit: int | None = None, *, spread: bool = False
) -> Samples:
    """Load `limit` samples for a model in the sandbox: the first, or a `spread` subsample.

    Raises:
        UsageError: see `samples.load`.
        Failure: there is no sandbox.
    """
    loaded, _ = file.read(
        lambda excerpt: sandbox.call(
            load_excerpt,
            excerpt,
            file.name,
            tensors,
            limit,
            spread,
            step=sandbox.WorkKind.INSPECT,
            what=f"reading {file.name}",
            log=Path(os.devnull),
        )
    )
    return loaded.to_samples()
