"""Measures what further boards and a retrained network cost a warm farm.

    python benchmarks/reuse.py [--together]          four boards, over one run of gcc
    python benchmarks/reuse.py --against COMMIT      retrained digits, kws and vww, over COMMIT

Figures are ratios of processor time within one run. A farm's time is that of all its processes,
RabbitMQ and the S3 server included. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shlex
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from scripts import commits
from tests.support.models import mlperf
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.system import guardian
from tinymlaas.system.observability.process_tree import processor_seconds

DIGITS = commits.ROOT / "examples" / "digits" / "digits_int8.tflite"
BOARDS = ("nucleo-l4r5zi", "nucleo-f401re", "nucleo-f446re", "b-l475e-iot01a")
MAX_GCC_RUNS = 50
MAX_SHARE_OF_COMMIT = 0.65
_INT8 = 9  # in TFLite's schema
_START_SECONDS = 300
_SETTLE_SECONDS = 0.5  # tasks' processes end after their job
_GCC_RUNS = 4


def retrain(model: Path, seed: int, folder: Path) -> Path:
    """Write an int8 `model` with other weights and scales, as another training would give."""
    tree = unpack(model.read_bytes())
    random = np.random.default_rng(seed)
    graph = tree.subgraphs[0]
    factors = dict[float, float]()
    for tensor in (each for each in graph.tensors if each.type == _INT8):
        scales = tensor.quantization
        buffer = tree.buffers[tensor.buffer]
        if buffer.data is not None and len(buffer.data):
            noise = random.integers(-3, 4, len(buffer.data))
            weights = np.clip(np.asarray(buffer.data).view(np.int8) + noise, -127, 127)
            buffer.data = weights.astype(np.int8).view(np.uint8)
            scales.scale = np.float32(scales.scale * random.uniform(0.9, 1.1, len(scales.scale)))
        elif (old := float(scales.scale[0])) != 1 / 256:  # a softmax's is fixed
            # Tensors around a pooling or a reshape have one scale, and must keep it.
            scales.scale = np.float32([old * factors.setdefault(old, random.uniform(0.9, 1.1))])
    for inputs in (each.inputs for each in graph.operators):
        if len(inputs) == 3 and inputs[2] >= 0:
            data, weights, bias = (graph.tensors[number].quantization for number in inputs)
            bias.scale = np.float32(data.scale * weights.scale)
    path = folder / f"{model.stem}_{seed}.tflite"
    path.write_bytes(pack(tree))
    return path


@dataclass(frozen=True)
class Farm:
    """A private farm, and the environment of its clients."""

    pid: int
    environment: dict[str, str]
    folder: Path

    def run(self, *arguments: str | Path) -> Any:
        """Return the JSON that a command prints."""
        command = [sys.executable, "-m", "tinymlaas", *map(str, arguments), "--json"]
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, check=False
        )
        if done.returncode:
            raise SystemExit(f"{arguments[0]} failed: {(done.stdout + done.stderr)[-400:]!r}")
        return json.loads(done.stdout)

    def compile(self, model: Path, boards: Sequence[str]) -> tuple[float, list[Any]]:
        """Send a job for each board at once; return the farm's processor seconds, and the jobs."""

        def submit(board: str) -> Any:
            return self.run("submit", model, "--name", "net", "--board", board, "--wait")

        before = self._seconds()
        with ThreadPoolExecutor(len(boards)) as pool:
            jobs = list(pool.map(submit, boards))
        time.sleep(_SETTLE_SECONDS)
        if any(job["candidates"][job["chosen"]]["status"] != "verified" for job in jobs):
            raise SystemExit(f"a module of {model.name} is not verified")
        return self._seconds() - before, jobs

    def _seconds(self) -> float:
        while (seconds := processor_seconds(self.pid)) is None:
            time.sleep(0.05)
        return seconds


@contextlib.contextmanager
def private_farm(tree: Path, workers: int) -> Iterator[Farm]:
    """Run `farm up` of the sources in `tree`, with the pool `native`."""
    with guardian.scratch_folder("reuse") as folder:
        environment = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "HOME": str(folder)}
        environment |= {"PYTHONPATH": str(tree), "AWS_EC2_METADATA_DISABLED": "true"}
        command = [sys.executable, "-m", "tinymlaas", "farm", "up", "--private", "--state", "farm"]
        command += ["--pool", f"native={workers}"]
        log = folder / "log"
        deadline = time.monotonic() + _START_SECONDS
        with log.open("w") as out:
            process = subprocess.Popen(
                command,
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
            )
        try:
            while "ready:" not in log.read_text():
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"the farm has not started: {log.read_text()[-400:]}")
                time.sleep(0.5)
            for line in (folder / "farm" / "env").read_text().splitlines():
                name, _, value = shlex.split(line)[1].partition("=")
                environment[name] = value
            yield Farm(process.pid, environment, folder)
        finally:
            process.terminate()
            process.wait()


def gcc_seconds(archive: Path, folder: Path) -> float:
    """Return the processor seconds that gcc takes for the C of a module."""
    with zipfile.ZipFile(archive) as module:
        module.extractall(folder)
    flags = json.loads((folder / "manifest.json").read_text())["compiler"]["cflags"]
    command = ["arm-none-eabi-gcc", *flags, "-std=c11", "-Iinclude", "-c", *folder.glob("src/*.c")]
    before = sum(getrusage(RUSAGE_CHILDREN)[:2])
    for _ in range(_GCC_RUNS):
        subprocess.run(command, cwd=folder, check=True)
    return (sum(getrusage(RUSAGE_CHILDREN)[:2]) - before) / _GCC_RUNS


def measure_boards(*, together: bool) -> bool:
    """Print the cost of retrained digits for four boards; return whether it meets its target."""
    with private_farm(commits.ROOT, workers=len(BOARDS) if together else 1) as farm:
        # Each worker's first job fills its cache of objects.
        for seed in range(1, 1 + (len(BOARDS) if together else 1)):
            farm.compile(retrain(DIGITS, seed, farm.folder), BOARDS[:1])
        model = retrain(DIGITS, 0, farm.folder)
        total = 0.0
        for boards in [BOARDS] if together else [[each] for each in BOARDS]:
            seconds, jobs = farm.compile(model, boards)
            print(f"{', '.join(boards)}: {seconds:.2f} s", flush=True)
            total += seconds
        fetched = farm.run("fetch", jobs[0]["job_id"], "-o", farm.folder / "out")
        gcc = gcc_seconds(Path(fetched["module"]), farm.folder / "unpacked")
    print(f"four boards: {total / gcc:.0f} runs of gcc of {gcc:.3f} s (at most {MAX_GCC_RUNS})")
    return total / gcc <= MAX_GCC_RUNS


def measure_retraining(commit: str, models: Sequence[Path], rounds: int) -> bool:
    """Print what retrained models cost over `commit`; return whether all meet the target."""
    met = True
    with (
        commits.tree_of(commit) as tree,
        private_farm(commits.ROOT, workers=1) as ours,
        private_farm(tree, workers=1) as theirs,
    ):
        for model in models:
            trainings = [retrain(model, seed, ours.folder) for seed in range(rounds + 1)]
            costs = [[f.compile(each, BOARDS[:1])[0] for f in (ours, theirs)] for each in trainings]
            now, then = np.mean(costs[1:], axis=0)  # the first is the training before
            print(f"{model.stem}: {now:.2f} s over {then:.2f} s: {now / then:.2f}", flush=True)
            met &= bool(now / then <= MAX_SHARE_OF_COMMIT)
    return met


def main() -> int:
    """Print the figures; return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--together", action="store_true", help="four jobs at once, four workers")
    parser.add_argument("--against", metavar="COMMIT")
    parser.add_argument("--rounds", type=int, default=3, help="trainings of each model")
    mlperf.add_option(parser)
    asked = parser.parse_args()
    if asked.against is None:
        return int(not measure_boards(together=asked.together))
    larger = [asked.mlperf / f"{name}_int8.tflite" for name in ("kws", "vww")]
    if not all(map(Path.exists, larger)):
        print(mlperf.MISSING, file=sys.stderr)
    models = [DIGITS, *filter(Path.exists, larger)]
    return int(not measure_retraining(asked.against, models, asked.rounds))


if __name__ == "__main__":
    sys.exit(main())
