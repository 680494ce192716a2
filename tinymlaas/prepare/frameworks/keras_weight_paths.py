"""Repairs the paths of the weights in a ``.keras`` file that was saved on Windows.

Keras 2 joins them with the system's separator (saving/saving_lib.py), so elsewhere it finds none.
"""

from __future__ import annotations

import io
import zipfile

WEIGHTS = "model.weights.h5"
_FORMER_LAYERS = "_layer_checkpoint_dependencies"  # what older files have in place of "layers"


def repair_weight_paths(archive: zipfile.ZipFile) -> bytes | None:
    """Return a checked ``.keras`` file with slashes in its weights' paths; None if it has them."""
    import h5py

    weights = io.BytesIO()
    with h5py.File(io.BytesIO(archive.read(WEIGHTS)), "r") as old:
        paths: list[str] = []
        old.visit(paths.append)  # it follows no link to another file
        if not any("\\" in path for path in paths):
            return None
        with h5py.File(weights, "w") as new:
            for path in paths:
                repaired = path.replace("\\", "/").replace(_FORMER_LAYERS, "layers")
                if isinstance(old[path], h5py.Group):
                    new.require_group(repaired)
                else:
                    new.copy(old[path], repaired)
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as copy:
        for name in archive.namelist():
            copy.writestr(name, weights.getvalue() if name == WEIGHTS else archive.read(name))
    return file.getvalue()
