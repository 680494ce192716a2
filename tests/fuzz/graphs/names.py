"""``python -m tests.fuzz.graphs.names FIRST COUNT``: no name of a model's file fails a job.

Each seed gives a random graph a long, odd or non-Latin name. The command line then compiles it, and
makes its image and all its exports.
"""

from __future__ import annotations

import random
import sys
import tempfile
from pathlib import Path

from tests.fuzz.graphs import cases
from tests.support.cli.runner import Cli
from tinymlaas.contract.names import MAX_NAME_CHARS, RESERVED_NAMES
from tinymlaas.module.exports.systems import EXPORT_FORMATS
from tinymlaas.targets import catalog

_BOARD = "nucleo-f446re"
_MAX_STEM_BYTES = 240  # file systems take names of 255
_WORDS = (
    *("gesture_cnn", "2027-01-05", "epoch=40", "acc0.997", "final (2)", "Model", "v1.2", "__"),
    *("温度センサー", "модель", "Größe", "نموذج", "🙂", "it's", '"q"', "$HOME", "%s", "{x}", "a&b"),
)
_SYSTEMS = ",".join(x.name for x in EXPORT_FORMATS if catalog.get(_BOARD).core in x.cores)


def draw_name(seed: int) -> tuple[str, tuple[str, ...]]:
    """Return the stem of a file's name, and for every fourth seed the longest ``--name``."""
    generator = random.Random(seed)
    words = generator.choices(_WORDS, k=generator.choice((1, 3, 8, 30)))
    stem = generator.choice(" _-.").join(words).encode()[:_MAX_STEM_BYTES].decode(errors="ignore")
    if seed % 8 == 7:
        stem = generator.choice(sorted(RESERVED_NAMES))
    return stem, ("--name", "n" * MAX_NAME_CHARS) if seed % 4 == 0 else ()


def find_fault(seed: int, user: Cli) -> str:
    """Return which command fails with the name of `seed`; nothing if all of them succeed."""
    stem, options = draw_name(seed)
    model = user.home / f"{stem}.bin"
    graph_seed = seed
    while cases.verdict(case := cases.Case(cases.drawn(graph_seed).graph)).kind != cases.RIGHT:
        graph_seed += 1
    model.write_bytes(case.graph.file())
    compiling = ("compile", model, "--board", _BOARD, "--compiler", "native", "--first", *options)
    if (ran := user(*compiling, "-o", user.home / "out")).status:
        return f"compile {model.name}: {ran.err}"
    (module,) = (user.home / "out").glob("*.zip")
    for command in (("image", module), ("export", module, "--as", _SYSTEMS)):
        # Only TFLM's interface limits the tensors that a model may have.
        if (ran := user(*command, cwd=user.home)).status and "as cmake" not in ran.err:
            return f"{command[0]} {model.name}: {ran.err}"
    return ""


def main() -> int:
    first, count = map(int, sys.argv[1:])
    has_faults = False
    for seed in range(first, first + count):
        with tempfile.TemporaryDirectory() as folder:
            fault = find_fault(seed, Cli(Path(folder), Path(folder, "cache")))
        print(seed, fault or "right", flush=True)
        has_faults |= bool(fault)
    return int(has_faults)


if __name__ == "__main__":
    sys.exit(main())
