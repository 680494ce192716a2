"""From sensor recordings to firmware that classifies them: python -m examples.motion [FOLDER]."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np

from examples.motion import onnx_model, recordings
from examples.motion.simulation import run_sketch
from examples.motion.training import train

FIRMWARE = Path(__file__).parent / "firmware"


def make_model(recorded: recordings.Recordings, folder: Path) -> None:
    """Write motion.onnx: trained on all windows, and calibrated with 300 of them."""
    windows = recorded.windows()
    print(f"training on {len(windows['x']):,} windows", flush=True)
    onnx_model.save(train(**windows), folder / "float.onnx")
    some = np.random.default_rng(0).choice(windows["x"], 300, replace=False)
    np.savez(folder / "calibration.npz", x=some)
    onnx_model.quantise(folder / "float.onnx", some, folder / "motion.onnx")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", nargs="?", type=Path, default="out/motion")
    folder = parser.parse_args().folder
    folder.mkdir(parents=True, exist_ok=True)

    def tinymlaas(command: str) -> None:
        print(f"\n$ tinymlaas {command}", flush=True)
        if status := subprocess.call(
            [sys.executable, "-m", "tinymlaas", *command.split()], cwd=folder
        ):
            sys.exit(status)

    training, replayed = recordings.load()
    make_model(training, folder)
    np.savez(folder / "test.npz", **replayed.windows())
    tinymlaas("fit motion.onnx --compiler native")
    compiling = "compile motion.onnx --compiler native --board"
    tinymlaas(f"{compiling} mps2-an386 --data test.npz --export zephyr")
    tinymlaas(f"{compiling} arduino-mega2560 --export arduino")

    for application, sources in (("Motion", "Motion"), ("zephyr", "zephyr/src")):
        shutil.copytree(FIRMWARE / application, folder / application, dirs_exist_ok=True)
        for header in FIRMWARE.glob("*.h"):
            shutil.copy(header, folder / sources)
        (folder / sources / "recordings.h").write_text(replayed.as_c())
    shutil.unpack_archive(folder / "motion-arduino.zip", folder / "libraries")
    print("\nthe sketch, on a simulated Arduino Mega:", flush=True)
    for line in run_sketch(folder / "Motion/Motion.ino", folder / "libraries", "accuracy"):
        print(line, flush=True)
    print(f"\nthe same with Zephyr: west build -b mps2/an386 -t run {folder / 'zephyr'}")


if __name__ == "__main__":
    main()
