"""Writes data sets with markers in their names and values, and searches files for those markers."""

from __future__ import annotations

import base64
import io
import re
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from scipy.io import wavfile

MARKER = "zq7x"  # in the name of every file, folder and person
_RUN_VALUES = 6  # successive readings that count as a piece of a curve
_DECIMAL = re.compile(rb"-?\d{1,5}\.\d{1,17}")
_SKETCH = re.compile(rb"[0-9a-f]{40,80} [0-9a-f]{40,80}|sketch(es)?\"")
_SIGNED_PAYLOAD = re.compile(rb'"payload": ?"([A-Za-z0-9+/=]+)"')


def write_patients(folder: Path) -> tuple[Path, list[np.ndarray]]:
    """Write a table whose classes overlap, so that a model makes mistakes; return its rows too."""
    random = np.random.default_rng(0)
    rows = random.normal([27, 130, 100], [4, 15, 20], (200, 3)).round(3)
    doses = rows[:, 2] + random.normal(0, 12, len(rows))
    lines = ["patient,bmi,pressure,glucose,dose,diagnosis"]
    for number, (row, dose) in enumerate(zip(rows, doses, strict=True)):
        cells = ",".join(f"{value:.3f}" for value in (*row, dose))
        lines.append(f"{MARKER}{number // 10},{cells},{'ill' if dose > 100 else 'well'}")
    path = folder / f"{MARKER}-visits.csv"
    path.write_text("\n".join(lines) + "\n")
    return path, list(rows[:, None])


def write_takes(folder: Path, *, is_sound: bool = False) -> tuple[Path, list[np.ndarray]]:
    """Write ``SPLIT/CLASS/PERSON_TAKE`` files with the same people in both splits.

    One take has the wrong class, so that a model makes a mistake. Their readings are returned too.
    """
    random = np.random.default_rng(0)
    root = folder / f"{MARKER}-takes"
    steps = np.arange(4000 if is_sound else 96)[:, None]
    signals = []
    for label, turns in (("background", 0.3), ("wave", 0.9)):
        for take in range(16):
            own_turns = 0.3 if take == 15 else turns
            tone = np.sin(own_turns * steps + random.uniform(0, 7, 1 if is_sound else 2))
            signal = (9 * tone + random.normal(0, 3, tone.shape)).round(3)
            split = "train" if take < 12 else "test"
            path = root / split / label / f"{MARKER}{take % 4}_{take}.csv"
            path.parent.mkdir(parents=True, exist_ok=True)
            if is_sound:
                signal = (1000 * signal).astype(np.int16)
                wavfile.write(path.with_suffix(".wav"), 8000, signal)
            else:
                np.savetxt(path, signal, "%.3f", ",", header="ax,ay", comments="")
            signals.append(signal)
    return root, signals


def find_leaks(files: Iterable[Path], signals: list[np.ndarray]) -> dict[str, list[str]]:
    """Return what each of the `files`, or a member of one, has of the markers and `signals`."""
    pieces = [
        values[start : start + _RUN_VALUES]
        for values in map(np.ravel, signals)
        for start in range(0, max(len(values) - _RUN_VALUES, 1), max(len(values) // 8, 1))
    ]
    types = ("<i2",) if signals[0].dtype == np.int16 else ("<f4", "<f8")
    encodings = [piece.astype(dtype).tobytes() for piece in pieces for dtype in types]
    leaks = {}
    for file in files:
        for name, content in _unpack(file.name, file.read_bytes()):
            numbers = {round(float(text), 3) for text in _DECIMAL.findall(content)}
            kinds = {
                "a name": MARKER.encode() in (name.partition("/")[2].encode() + content).lower(),
                "a sketch": _SKETCH.search(content) is not None,
                "values as text": any(numbers.issuperset(piece.tolist()) for piece in pieces),
                "values as bytes": any(encoding in content for encoding in encodings),
            }
            if any(kinds.values()):
                leaks[name] = [kind for kind, is_present in kinds.items() if is_present]
    return leaks


def _unpack(name: str, content: bytes) -> Iterator[tuple[str, bytes]]:
    if content.startswith(b"PK\3\4"):
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            for member in archive.namelist():
                yield from _unpack(f"{name}/{member}", archive.read(member))
    else:
        yield name, content + b"".join(map(base64.b64decode, _SIGNED_PAYLOAD.findall(content)))
