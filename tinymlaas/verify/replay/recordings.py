"""Reads a user's file as the samples that a module is run on, which for a stream are its hops."""

from __future__ import annotations

import os
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.manifest import ModuleManifest
from tinymlaas.contract.stream import window_of
from tinymlaas.models.samples import ModelTensors, Samples
from tinymlaas.models.samples.recordings import in_hops, load_pieces
from tinymlaas.models.samples.sandboxed import read_samples
from tinymlaas.models.user_files.excerpts import UserFile


def samples_for(
    manifest: ModuleManifest, file: UserFile, ends: ModelTensors, limit: int | None = None
) -> Samples:
    """Return the first `limit` samples of `file`; for a module with a window, hops or clips.

    Raises:
        UsageError: the file does not go with the module's `ends`.
        Failure: there is no sandbox.
    """
    window = window_of(manifest.stream, manifest.front_end)
    if window is None:
        return read_samples(file, ends, limit)
    pieces, _ = file.read(
        lambda excerpt: sandbox.call(
            load_pieces,
            *(excerpt, file.name, ends, window, limit),
            step=sandbox.WorkKind.INSPECT,
            what=f"reading {file.name}",
            log=Path(os.devnull),
        )
    )
    return in_hops(pieces, ends, window, file.name, limit)
