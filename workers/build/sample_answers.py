"""Keeps the reference's answers on a user's samples, for the next candidate of the same model.

The reference is the interpreter that runs the original model, and a candidate is one way to compile
it. The answers stay in this process's memory. The store would keep them under the model's digest,
where erasing the samples does not find them.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING

from tinymlaas.system.recent_values import RecentValues

if TYPE_CHECKING:
    from tinymlaas.models.arrays import Array
    from tinymlaas.module.verify.reference.runners import ModelFiles
    from tinymlaas.workers.build.verification.reference_outputs import Reference

# How much is kept, and for how long.
_MAX_BYTES = 32 << 20
_MAX_SECONDS = 600.0


class SampleAnswers:
    """Runs the reference on samples, unless it has recently done so for the same model."""

    def __init__(self) -> None:
        """Start with no answers."""
        self._lock = threading.Lock()  # so that a second candidate's thread waits for the first's
        self._recent = RecentValues[bytes, "Reference"](_MAX_BYTES, _MAX_SECONDS)

    def get_or_compute(self, files: ModelFiles, samples: Sequence[Sequence[Array]]) -> Reference:
        """Return what `reference_for_user_samples` does, and raise its errors."""
        from tinymlaas.workers.build.verification.reference_outputs import (
            reference_for_user_samples,
        )

        key = _hash_model_and_samples(files, samples)
        with self._lock:
            if (reference := self._recent.get(key)) is None:
                reference = reference_for_user_samples(files, samples)
                vectors = reference.vectors
                arrays = (
                    *vectors.inputs,
                    *vectors.outputs,
                    *reference.second,
                    *reference.inner_arrays,
                )
                self._recent.put(key, reference, sum(array.nbytes for array in arrays))
        return reference


def _hash_model_and_samples(files: ModelFiles, samples: Sequence[Sequence[Array]]) -> bytes:
    """Return a key of all that the answers depend on. The summary has the samples' shapes."""
    parts = [files.summary.model_dump_json().encode(), files.static, files.source or b""]
    parts.append(repr(files.signature).encode())
    key = hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts))
    for sample in samples:
        for tensor in sample:
            key.update(tensor.tobytes())
    return key.digest()
