"""How long the command line takes to start, in multiples of Python's own start.

    python benchmarks/startup.py [--repeat N]

All commands run in turn. The least processor time and elapsed time of N runs of each is taken,
because other work on the machine only ever adds time.
`compile.py fit --against COMMIT` compares a cold `fit` with that of another commit.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage

MODEL = Path(__file__).parents[1] / "examples" / "digits" / "digits.onnx"


def seconds_of(command: list[str], environment: dict[str, str]) -> tuple[float, float]:
    """Return the processor time of `command` and its children, and its elapsed time."""
    before = getrusage(RUSAGE_CHILDREN)
    began = time.perf_counter()
    subprocess.run(command, env=environment, capture_output=True, check=True)
    elapsed = time.perf_counter() - began
    after = getrusage(RUSAGE_CHILDREN)
    return after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime, elapsed


def repository(folder: Path) -> Path:
    """Return a repository of two commits, with two models and labelled samples for two boards."""
    shutil.copytree(MODEL.parent, folder)
    rest = 'boards = ["nucleo-l4r5zi", "rpi-pico"]\ndata = "calibration_digits.npz"\n'
    models = (f'[[model]]\nfile = "{name}"\n{rest}' for name in (MODEL.name, "digits_int8.tflite"))
    (folder / "tinymlaas.toml").write_text("".join(models))
    commit = "-c user.name=benchmark -c user.email=benchmark@example.com commit --allow-empty -m ."
    for words in ("init", "add -A", commit, commit):
        subprocess.run(["git", *words.split()], cwd=folder, capture_output=True, check=True)
    return folder


def main() -> None:
    """Print the times of each command, and how many starts of Python that is."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--repeat", type=int, default=20)
    repeat = parser.parse_args().repeat
    with tempfile.TemporaryDirectory() as folder:
        cli = [sys.executable, "-m", "tinymlaas"]
        commands = {
            "python -c pass": [sys.executable, "-c", "pass"],
            "tinymlaas --help": [*cli, "--help"],
            "compile from the store": [
                *(*cli, "compile", str(MODEL), "--board", "nucleo-l4r5zi", "-o", folder)
            ],
            "check, nothing changed": [*cli, "check", str(repository(Path(folder) / "project"))],
        }
        environment = {**os.environ, "TINYMLAAS_STORE": f"{folder}/store"}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package has its bytecode
        for command in commands.values():
            seconds_of(command, environment)
        turns = [[seconds_of(x, environment) for x in commands.values()] for _ in range(repeat)]
    least = [[*map(min, zip(*runs, strict=True))] for runs in zip(*turns, strict=True)]
    print(f"{'':<24}{'processor':>25}{'elapsed':>25}")
    for name, times in zip(commands, least, strict=True):
        pairs = zip(times, least[0], strict=True)
        print(f"{name:<24}" + "".join(f"{1e3 * x:8.0f} ms{x / y:8.1f} times" for x, y in pairs))


if __name__ == "__main__":
    main()
