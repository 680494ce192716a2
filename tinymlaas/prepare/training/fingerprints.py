"""Remembers which recordings have trained a module, so that a later test can leave them out.

A fingerprint is 24 bits of a hash of a recording's readings, which cannot be recovered from it. The
rows of a table get none: a row may be a person, and is short enough to be guessed.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable

import numpy as np

from tinymlaas.data.samples import DataSet, Recording

_FINGERPRINT_BYTES = 3
# Of more recordings, the lowest fingerprints are kept. Those are a random part of all.
MAX_FINGERPRINTS = 8192
# Only the beginning is hashed, so that a log is still known after it has grown.
_HASHED_READINGS = 256
_MAX_KNOWN_SHARE = 0.1


def _fingerprint(recording: Recording) -> bytes:
    readings = recording.readings
    # Many sounds begin with the same silence, so hashing starts at the first change.
    start = int((readings != readings[0]).any(axis=1).argmax())
    beginning = np.ascontiguousarray(readings[start : start + _HASHED_READINGS], "<f4")
    return hashlib.sha256(beginning.tobytes()).digest()[:_FINGERPRINT_BYTES]


def encode_fingerprints(data: DataSet) -> str:
    """Return the fingerprints of the recordings outside the test split; nothing for a table."""
    if data.is_table:
        return ""
    fingerprints = {
        _fingerprint(recording) for recording in data.recordings if not recording.is_for_testing
    }
    return base64.b64encode(b"".join(sorted(fingerprints)[:MAX_FINGERPRINTS])).decode()


def _decode(encoded: str) -> set[bytes]:
    content = base64.b64decode(encoded)
    starts = range(0, len(content), _FINGERPRINT_BYTES)
    return {content[start : start + _FINGERPRINT_BYTES] for start in starts}


def repeats_training(data: DataSet, encoded: str, capacity: int = MAX_FINGERPRINTS) -> bool:
    """Return whether over a tenth of `data`, or of its test split, is among the `encoded`.

    If they fill their `capacity`, only the recordings with as low a fingerprint are counted.
    """
    fingerprints = _decode(encoded)
    tests = [recording for recording in data.recordings if recording.is_for_testing]
    sample = [*map(_fingerprint, tests or data.recordings)]
    if len(fingerprints) >= capacity:
        highest = max(fingerprints)
        sample = [fingerprint for fingerprint in sample if fingerprint <= highest]
    return sum(map(fingerprints.__contains__, sample)) > _MAX_KNOWN_SHARE * len(sample)


def make_novelty_test(encoded: str) -> Callable[[Recording], bool]:
    """Return a function that tells whether a recording is known not to be among the `encoded`."""
    fingerprints = _decode(encoded)
    highest = max(fingerprints) if len(fingerprints) >= MAX_FINGERPRINTS else None

    def is_new(recording: Recording) -> bool:
        fingerprint = _fingerprint(recording)
        return fingerprint not in fingerprints and (highest is None or fingerprint < highest)

    return is_new
