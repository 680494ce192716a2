"""How the time and the memory of an evaluation grow with its samples.

    python benchmarks/evaluation.py [--repeat N]

Each kind of output is evaluated on as many samples as the quantiser ever takes, and on a tenth of
them. Ten times the samples should take at most ten times as long, in under 2 GB. The least CPU time
of N runs in turns is taken. The memory is the peak of a whole process, including the outputs.
"""

from __future__ import annotations

import argparse
import multiprocessing
import resource
import time
from math import prod

import numpy as np

from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Array, Context

CASES = {
    "10 classes": (Meaning.PROBABILITIES, (10,)),
    "1,000 logits": (Meaning.LOGITS, (1000,)),
    "one score": (Meaning.SCORE, (1,)),
    "8 values": (Meaning.VALUES, (8,)),
    "a reconstruction of 640 values": (Meaning.RECONSTRUCTION, (640,)),
    "500 boxes": (Meaning.BOXES, (500, 6)),
}
# those of tinymlaas.prepare.quantise.evaluator
MAX_SAMPLES = 100_000
MAX_VALUES = 1 << 23


def outputs(meaning: Meaning, shape: tuple[int, ...], count: int) -> tuple[Array, Array, Context]:
    """Return an original's outputs, a module's that are a little off, and what is known of them."""
    random = np.random.default_rng(0)
    original = random.random((count, *shape), np.float32)
    labels = signal = None
    if meaning is Meaning.PROBABILITIES:
        original /= original.sum(axis=1, keepdims=True)
    if meaning in (Meaning.PROBABILITIES, Meaning.LOGITS):
        labels = np.where(random.random(count) < 0.9, original.argmax(axis=1), 0)
    elif meaning in (Meaning.SCORE, Meaning.RECONSTRUCTION):
        labels = random.integers(2, size=count)
    if meaning is Meaning.RECONSTRUCTION:
        signal = original + random.random(original.shape, np.float32) / 10
    if meaning is Meaning.BOXES:
        original[..., :4] *= 320
    module = original * (1 + random.random(original.shape, np.float32) / 100)
    return original, module, Context(["y"], {"y": meaning}, labels, signal=signal)


def measured(name: str, repeat: int) -> tuple[int, float, float, int]:
    """Return the samples, the seconds for a tenth and for all of them, and the peak in bytes."""
    meaning, shape = CASES[name]
    count = min(MAX_SAMPLES, MAX_VALUES // prod(shape)) // 10 * 10
    sets = [outputs(meaning, shape, each) for each in (count // 10, count)]
    least = [float("inf")] * len(sets)
    for _ in range(repeat):
        for at, (original, module, context) in enumerate(sets):
            began = time.process_time()
            evaluate([original], [module], context)
            least[at] = min(least[at], time.process_time() - began)
    return count, least[0], least[1], resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10


def main() -> None:
    """Print a row of a table for each kind of output."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--repeat", type=int, default=7)
    repeat = parser.parse_args().repeat
    with multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        for name in CASES:
            count, few, many, peak = pool.apply(measured, (name, repeat))
            print(f"| {name} | {count:,} | {many:.2f} | {many / few:.1f} | {peak / 1e6:.0f} |")


if __name__ == "__main__":
    main()
