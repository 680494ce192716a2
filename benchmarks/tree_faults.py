"""Counts the faults in one branch of a tree ensemble that verification's own inputs reveal.

    python -m benchmarks.tree_faults [--seed N] [--faults N] [--board NAME] [MODEL ...]

A fault is planted in the ONNX model, which onnxruntime then runs in place of a wrong module. It
counts only if it changes a prediction for a row that the model was not trained on.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.faults.tree_faults import MODELS, measure


def main() -> None:
    """Print, for each model, how many faults were caught."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", default=list(MODELS))
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--faults", type=int, default=100, help="for each model")
    parser.add_argument("--board", default="nucleo-f446re")
    given = parser.parse_args()
    for name in given.models:
        inputs, planted, caught = measure(name, given.seed, given.faults, given.board)
        missed = "".join(f"; missed {n} '{kind}'" for kind, n in (planted - caught).items())
        print(f"{name}: {caught.total()} of {planted.total()}, {inputs} inputs{missed}", flush=True)


if __name__ == "__main__":
    main()
