"""Counts the events and false alarms of a detector from `train --stream`, through its exported C.

    python benchmarks/train_stream.py MODULE.zip HELD_OUT [--minutes 30] [--noise DB ...]

HELD_OUT has a folder of WAV files or CSV logs for each class, which `train` has not seen. Folders
that are no class of the module are background. All takes are spliced in random order: sounds with
pauses that fill the minutes, and logs without any, the background in pieces of 300 readings.
`--noise` also plays the stream with pink noise, so many decibels below the events' mean RMS.

An event is found by the first hit of its class from its start until a second after its end. Every
other hit is false. This file imports nothing of tinymlaas.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.module.exports.detector_firmware import Firmware, splice


def make_pink_noise(count: int, rate: float) -> np.ndarray:
    """Return noise with an RMS of 1, and equal power in each octave: at 16 kHz, from 50 Hz."""
    size = 1 << 20
    hertz = np.fft.rfftfreq(size, 1 / rate)
    spectrum = np.fft.rfft(np.random.default_rng(1).standard_normal(size))
    noise = np.fft.irfft(spectrum * (hertz > rate / 320) / np.sqrt(hertz + 1))
    return np.resize((noise / noise.std()).astype(np.float32), (count, 1))


def main() -> None:
    """Print a line for the stream, and one for each level of noise."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("module", type=Path)
    parser.add_argument("held_out", type=Path)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--noise", type=float, nargs="*", default=[])
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        export = ["export", given.module, "--as", "cmake", "-o", folder]
        subprocess.run([sys.executable, "-m", "tinymlaas", *export], check=True)
        firmware = Firmware(next(Path(folder).glob("*-cmake")))
        stream, events = splice(given.held_out, firmware, given.minutes)
        level = float(np.mean([stream[start:end].std() for _, start, end in events]))
        noise = make_pink_noise(len(stream), firmware.rate)
        for decibels in (np.inf, *given.noise):
            found, false = firmware.count(stream + noise * (level / 10 ** (decibels / 20)), events)
            print(
                f"{len(stream) / firmware.rate / 60:.1f} min, noise {decibels:g} dB below: "
                f"{found} of {len(events)} found ({found / len(events):.1%}), "
                f"{false} false ({100 * false / len(events):.1f} for each 100 events)"
            )


if __name__ == "__main__":
    main()
