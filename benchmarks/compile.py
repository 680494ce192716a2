"""Compares the time of a cold compile with that of another commit, measured in turns in one run.

    python benchmarks/compile.py [MODEL] [--board NAME] [--repeat N] [--against COMMIT]

Each run is a new `tinymlaas compile` of all candidates, with an empty store. It inspects, compiles,
links, computes the reference, simulates, packs and signs. The shortest of N runs counts, since
other work on the machine only adds time.
"""

from __future__ import annotations

import argparse
import compileall
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).parents[1]
DIGITS = ROOT / "examples" / "digits" / "digits.onnx"


def seconds(command: list[str], environment: dict[str, str]) -> float:
    """Return the wall-clock time of `command`, which must succeed."""
    began = time.perf_counter()
    done = subprocess.run(
        command,
        env=environment,
        cwd=environment["PYTHONPATH"],
        capture_output=True,
        text=True,
        check=False,
    )
    took = time.perf_counter() - began
    if done.returncode != 0:
        sys.exit(f"{' '.join(command)} failed: {done.stderr.strip()}")
    return took


def main() -> None:
    """Time both and print the ratio."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", nargs="?", type=Path, default=DIGITS)
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--repeat", type=int, default=3)
    parser.add_argument("--against", default="HEAD", help="default: %(default)s")
    arguments = parser.parse_args()
    if not arguments.model.is_file():
        sys.exit(f"there is no model {arguments.model}: name one")
    model, board = str(arguments.model.resolve()), arguments.board
    with tempfile.TemporaryDirectory() as folder:
        other = Path(folder, "other")
        subprocess.run(["git", "clone", "-q", "--shared", "-n", ROOT, other], check=True)
        subprocess.run(["git", "-C", other, "checkout", "-q", arguments.against], check=True)
        times: dict[Path, list[float]] = {other: [], ROOT: []}
        for tree in times:  # as an installation does: the sandbox cannot keep bytecode
            for package in ("tinymlaas", "workers"):
                compileall.compile_dir(tree / package, quiet=1)
        for turn in range(arguments.repeat + 1):  # the first fills the caches of Python and of gcc
            for number, (tree, taken) in enumerate(times.items()):
                own = f"{folder}/{turn}-{number}"
                environment = {
                    **os.environ,
                    "TINYMLAAS_STORE": f"{own}/store",
                    "PYTHONPATH": str(tree),
                }
                command = [
                    sys.executable,
                    "-m",
                    "tinymlaas",
                    "compile",
                    model,
                    "--board",
                    board,
                    "-o",
                    own,
                ]
                taken.append(seconds(command, environment))
        cached = seconds(command, environment)
    before, now = (min(taken[1:]) for taken in times.values())
    print(f"{arguments.model.name} for {board}, least of {arguments.repeat} runs")
    print(f"{arguments.against[:20]:<21} {before:6.2f} s")
    print(f"this tree             {now:6.2f} s   ratio {now / before:.2f}")
    print(f"the same from store   {cached:6.2f} s")


if __name__ == "__main__":
    main()
