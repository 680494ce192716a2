"""Counts the longest pauses of a loop and of its watchdog while a Cortex-M0+ takes new weights.

    python benchmarks/update_pauses.py

The model is a GRU of 72 units. Instructions are counted as in wake.py.
"""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

import wake
from small_streams import write_classifier

import tinymlaas
from tinymlaas.client.new_weights import make_weights
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive

BOARD = "rpi-pico"


def count_pauses(folder: Path) -> dict[str, int]:
    """Return the largest counts that update_pauses.c finds in three updates."""
    model = folder / "net.onnx"
    options = write_classifier(model, "GRU", 72, seed=1) | {"compiler": "native", "first": True}
    compiled = tinymlaas.compile(model, BOARD, folder, updatable=True, **options)
    module = read_archive(compiled.path.read_bytes())
    write_classifier(model, "GRU", 72, seed=2)
    weights = make_weights(model, module, Options()).image
    main_file = Path(__file__).with_suffix(".c")
    flags = ["-DTINYMLAAS_FEED_WATCHDOG=feed"]
    numbers = wake.run_firmware(folder, main_file, BOARD, weights, module, flags)
    if numbers.pop("version", 0) != 4:
        raise SystemExit(f"version 4 must run at the end: {numbers}")
    return {
        name: round(number / wake.TICKS_AN_INSTRUCTION) if "instructions" in name else number
        for name, number in numbers.items()
    }


def main() -> None:
    """Measure and print."""
    with TemporaryDirectory() as folder:
        for name, count in count_pauses(Path(folder)).items():
            print(f"{name:<46}{count:>12,}")


if __name__ == "__main__":
    main()
