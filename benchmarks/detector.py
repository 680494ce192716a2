"""Measures the memory of `tinymlaas detect` on an hour of audio, beside that on six minutes.

    python benchmarks/detector.py [--hours 1] [--board nucleo-l4r5zi]

The audio is noise at 48 kHz with a marked tone every ten seconds, and beeps that are no events. The
module listens at 16 kHz with a hop of 20 ms. The command resamples, runs the module and searches
all settings. Memory is the highest sum of the proportional set sizes of all its processes, sampled
ten times a second, and the highest resident size of any one. The exit status is 1 above 1 GB.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import wave
from contextlib import suppress
from pathlib import Path

import numpy as np
from onnx import TensorProto, helper, numpy_helper

import tinymlaas

RATE = 48_000
SLOT = 10
LIMIT = 10**9
FEATURES = {
    **{"kind": "log-mel", "like": "tf.signal", "sample_rate": 16_000},
    **{"window": 512, "hop": 320, "bands": 8},
}


def model(path: Path) -> Path:
    """Write a network whose score is high if the second band stands out in 16 frames."""
    weights = 3 * (np.eye(8, dtype="f4")[:, 1:2] - np.float32(1 / 8))
    nodes = [
        helper.make_node("MatMul", ["x", "w"], ["m"]),
        helper.make_node("ReduceMean", ["m"], ["r"], axes=[1], keepdims=0),
        helper.make_node("Add", ["r", "b"], ["a"]),
        helper.make_node("Sigmoid", ["a"], ["y"]),
    ]
    x = helper.make_tensor_value_info("x", TensorProto.FLOAT, (1, 16, 8))
    y = helper.make_tensor_value_info("y", TensorProto.FLOAT, (1, 1))
    constants = [numpy_helper.from_array(weights, "w")]
    constants.append(numpy_helper.from_array(np.full(1, -2, "f4"), "b"))
    graph = helper.make_graph(nodes, "tone", [x], [y], constants)
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    path.write_bytes(made.SerializeToString())
    return path


def record(path: Path, slots: int) -> None:
    """Write the recording and its label track."""
    random = np.random.default_rng(1)
    tone = np.sin(2 * np.pi * 650 * np.arange(RATE // 2) / RATE)
    with wave.open(str(path), "wb") as file:
        file.setparams((1, 2, RATE, 0, "NONE", ""))
        for _ in range(slots):
            audio = random.normal(0, 0.01, SLOT * RATE)
            beep = random.integers(RATE // 8)
            audio[2 * RATE :][: len(tone)] += 10 ** random.uniform(-1.7, -0.5) * tone
            audio[7 * RATE :][:beep] += 0.3 * tone[:beep]
            file.writeframes(np.rint(audio * 32768).astype("<i2").tobytes())
    marks = (f"{n * SLOT + 2}\t{n * SLOT + 2.5}\ttone\n" for n in range(slots))
    path.with_suffix(".txt").write_text("".join(marks))


def held(pid: int) -> int:
    """Return the bytes that a process and all below it hold, counting shared pages once."""
    total = 0
    with suppress(OSError):  # it has just ended
        if found := re.search(r"Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()):
            total += 1024 * int(found[1])
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(held(int(child)) for child in children.read_text().split())
    return total


def measured(module: Path, recording: Path) -> int:
    """Run the command, print a line of figures, and return its memory."""
    words = ["detect", str(module), str(recording), "--limit", "false-accepts=1/h", "--json"]
    answer = recording.with_suffix(".json")
    most = 0
    with answer.open("w") as file:
        process = subprocess.Popen([sys.executable, "-m", "tinymlaas", *words], stdout=file)
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            most = max(most, held(process.pid))
            time.sleep(0.1)
    process.returncode = os.waitstatus_to_exitcode(ended[1])
    report = json.loads(answer.read_text())
    largest = 1024 * ended[2].ru_maxrss
    print(
        f"{report['seconds'] / 60:4.0f} min, {recording.stat().st_size / 1e6:4.0f} MB: all "
        f"processes {most / 1e6:.0f} MB, the largest {largest / 1e6:.0f} MB; "
        f"{report['point']['misses']} of {report['events']} events missed, "
        f"{report['point']['false_accepts']} false accepts; on {report['machine']}"
    )
    return max(most, largest)


def main() -> int:
    """Print a line for each length."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--hours", type=float, default=1.0)
    parser.add_argument("--board", default="nucleo-l4r5zi")
    asked = parser.parse_args()
    most = 0
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        options = {"compiler": "native", "first": True, "features": FEATURES, "stream": 1}
        tinymlaas.compile(model(folder / "tone.onnx"), asked.board, folder, farm="none", **options)
        for hours in (asked.hours / 10, asked.hours):
            record(folder / "long.wav", round(hours * 3600 / SLOT))
            most = max(most, measured(next(folder.glob("*.zip")), folder / "long.wav"))
    return int(most > LIMIT)


if __name__ == "__main__":
    sys.exit(main())
