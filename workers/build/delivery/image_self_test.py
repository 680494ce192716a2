"""Chooses the inputs of an image's self-test: a seed and, for a stateful model, a sequence.

A device generates pseudo-random inputs from the seed, runs the image, and compares the outputs
with the stored ones. Outputs are "sensitive" if damage to the module would change them; saturated
ones are not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.image import Image, encode_selftest_table
from tinymlaas.module.image_sequence import count_sequence_calls, with_sequence
from tinymlaas.module.self_test_choice import SENSITIVE, measure_sensitivity
from tinymlaas.module.verify.run import RunFailed
from tinymlaas.targets.cores import record_of

Outputs = Sequence[Array]
Run = Callable[[list[list[Array]]], Sequence[Outputs]]

# The device's own rounding may differ where its firmware flushes the smallest floats to zero.
_FLOAT_TOLERANCE = 1e-5
# Firmware builds an updatable module with its own compiler and math.h. In a quantised output, one
# rounding that falls the other way shows as a few steps.
_OWN_BUILD_TOLERANCE = 1e-3
_OWN_BUILD_STEPS_TOLERANCE = 1 / 32
_MAX_CALLS = 32  # of a stateful model's self-test; a device may run them without a pause
# How many seeds each round of the search tries. A good seed leaves a classifier unsure of its
# answer, and usually one of the first few does.
_SEEDS_PER_ROUND = (16, 1000)
# Limits on what one round simulates: instructions, and elements of inputs and outputs.
_MAX_INSTRUCTIONS = 100_000_000
_MAX_ELEMENTS = 1 << 18
_SEED_STRIDE = 0x9E3779BA  # even, so that all seeds are odd: xorshift never leaves 0


def first_seed(manifest: ModuleManifest) -> int:
    """Return the default random seed for a self-test's inputs, derived from the model's digest.

    It must be the same in every release.
    """
    return int(manifest.model_digest[:8], 16) | 1


def make_self_test(
    manifest: ModuleManifest, first: Outputs, run: Run, *, rounds_otherwise: bool = False
) -> bytes:
    """Encode an image's self-test. `first` are the module's outputs for the default seed.

    If those outputs are saturated, `run` tries other seeds and the best one is used. The default
    seed's test is then appended: devices ignore it, but rollouts recognise the model by it.
    `rounds_otherwise` widens the tolerance, for code that the firmware's own C compiler builds.
    """
    inputs, specs = (
        [tensor.spec for tensor in side] for side in (manifest.inputs, manifest.outputs)
    )

    def rate(tried: tuple[int, Outputs]) -> float:
        return _rate_sensitivity(specs, tried[1])

    seed = first_seed(manifest)
    # Each is a pair of a seed and the module's outputs for it.
    best = default = seed, first
    for round_size in _SEEDS_PER_ROUND:
        count = min(round_size, _count_affordable_seeds(manifest))
        if rate(best) >= SENSITIVE or not count:
            break
        # This advances `seed`, so that the next round continues where this one ends.
        seeds = [seed := (seed + _SEED_STRIDE) % (1 << 32) for _ in range(count)]
        try:
            outputs = run(
                [generate_self_test_inputs(candidate_seed, inputs) for candidate_seed in seeds]
            )
        except RunFailed:  # it refuses some inputs, such as an index beyond a table
            break
        best = max(best, *zip(seeds, outputs, strict=True), key=rate)
    tests = [best] if best is default else [best, default]
    return b"".join(_encode(*test, rounds_otherwise=rounds_otherwise) for test in tests)


def generate_first_calls(manifest: ModuleManifest) -> list[list[Array]]:
    """Generate the pseudo-random inputs of a module's self-test from its default seed.

    That is one sample, or a sequence of samples if the model has state.
    """
    inputs = [tensor.spec for tensor in manifest.inputs]
    count = max(min(_MAX_CALLS, _count_affordable_seeds(manifest)), 1) if manifest.stateful else 1
    arrays = iter(generate_self_test_inputs(first_seed(manifest), inputs * count))
    return [[next(arrays) for _ in inputs] for _ in range(count)]


def make_seeded_calls_test(
    manifest: ModuleManifest, answers: Sequence[Outputs], *, rounds_otherwise: bool
) -> tuple[int, bytes]:
    """Return the number of inferences and the encoded self-test for a stateful module's weights.

    `answers` are the outputs for `generate_first_calls`. The test stops at the call in their second
    half whose answer is most sensitive to damage.
    """
    specs = [tensor.spec for tensor in manifest.outputs]
    count = len(answers)
    last = max(
        range(count // 2, count), key=lambda call: (_rate_sensitivity(specs, answers[call]), call)
    )
    return last + 1, _encode(first_seed(manifest), answers[last], rounds_otherwise=rounds_otherwise)


def add_test_sequence(
    image: Image,
    manifest: ModuleManifest,
    inputs: Sequence[Sequence[Array]],
    answers: Sequence[Outputs],
    *,
    rounds_otherwise: bool = False,
) -> Image:
    """Add a self-test of consecutive `inputs` and expected `answers` to a stateful module's image.

    As many calls are added as fit. The image of a module without state is returned unchanged.
    `rounds_otherwise` widens the tolerance, for code that the firmware's own C compiler builds.
    """
    count = min(count_sequence_calls(manifest), len(inputs))
    answers = list(takewhile(_is_finite, answers[:count]))
    if not answers:
        return image
    bounds = [_find_bound(output, manifest, rounds_otherwise) for output in stack(answers)]
    calls = [
        b"".join(map(_to_bytes, (*call_inputs, *expected)))
        for call_inputs, expected in zip(inputs, answers, strict=False)
    ]
    return with_sequence(image, bounds, calls)


def _find_bound(values: Array, manifest: ModuleManifest, rounds_otherwise: bool) -> float:
    """Return the self-test's absolute tolerance for an output that takes these `values`.

    `rounds_otherwise` widens it, for code that the firmware's own C compiler builds.
    """
    # An integer's tolerance is a share of all values of its type, and a float's of its range.
    if values.dtype != np.float32:
        return _OWN_BUILD_STEPS_TOLERANCE * 256.0**values.itemsize if rounds_otherwise else 0.0
    share = _FLOAT_TOLERANCE
    if rounds_otherwise:
        verified = manifest.verification.numerics.tolerance if manifest.verification else 0.0
        share = max(_OWN_BUILD_TOLERANCE, verified)
    return share * (float(values.max(initial=0)) - float(values.min(initial=0)))


def _is_finite(outputs: Outputs) -> bool:
    return all(np.isfinite(output).all() for output in outputs)


def _to_bytes(array: Array) -> bytes:
    return array.astype(array.dtype.newbyteorder("<")).tobytes()


def _rate_sensitivity(specs: Sequence[TensorSpec], outputs: Outputs) -> float:
    """Return how well `outputs` would show damage to a module; -1 if they are not finite."""
    if not _is_finite(outputs):
        return -1.0
    return measure_sensitivity(specs, [np.unique(output).tolist() for output in outputs])


def _count_affordable_seeds(manifest: ModuleManifest) -> int:
    """Return how many self-test inputs may be tried at once, given the cost of an inference."""
    elements = sum(tensor.spec.size for tensor in (*manifest.inputs, *manifest.outputs))
    measured = manifest.verification.instructions if manifest.verification else None
    # Without a measured instruction count, the flash size stands in for it.
    cost = (measured or manifest.footprint.flash_bytes) * record_of(manifest.target.core).slowness
    return min(_MAX_INSTRUCTIONS // max(cost, 1), _MAX_ELEMENTS // max(elements, 1))


def _encode(seed: int, outputs: Outputs, *, rounds_otherwise: bool) -> bytes:
    """Encode one test: its seed, its relative tolerance, and the expected outputs."""
    tolerance = 0.0 if all(array.dtype.kind in "iub" for array in outputs) else _FLOAT_TOLERANCE
    if rounds_otherwise:
        # Integers of 8 or 16 bits are quantised outputs.
        stepped = any(array.dtype.kind in "iu" and array.itemsize <= 2 for array in outputs)
        tolerance = _OWN_BUILD_STEPS_TOLERANCE if stepped else _OWN_BUILD_TOLERANCE
    return encode_selftest_table(seed, tolerance, [_to_bytes(output) for output in outputs])


def generate_self_test_inputs(seed: int, inputs: Sequence[TensorSpec]) -> list[Array]:
    """Generate an image's pseudo-random self-test inputs from `seed`, just as a device does.

    The device's code is in the agent's `module.c`.
    """
    state = seed
    arrays = []
    for spec in inputs:
        words = np.empty(spec.size, np.uint32)
        for index in range(spec.size):  # Marsaglia's xorshift32
            state ^= state << 13 & 0xFFFFFFFF
            state ^= state >> 17
            state ^= state << 5 & 0xFFFFFFFF
            words[index] = state
        array: Array = _random_words_to_values(words, spec.dtype)
        arrays.append(array.reshape(spec.shape))
    return arrays


def _random_words_to_values(words: NDArray[np.uint32], dtype: DType) -> Any:
    """Turn each random 32-bit word into one element of `dtype`, using its top bits."""
    match dtype:
        case DType.FLOAT32:  # from -1 to 1
            return np.ldexp((words.view(np.int32) >> 8).astype(np.float32), -23)
        case DType.FLOAT16:  # from 1 to 2
            # 0x3C00 is 1.0 in float16, and the top ten random bits become the fraction.
            return (words >> 22 | 0x3C00).astype(np.uint16).view(np.float16)
        case DType.INT32 | DType.INT64:  # mostly indices or counts
            return (words >> 30).astype(dtype.value)
        case DType.BOOL:
            return words >> 31 != 0
        case _:
            kind = np.dtype(dtype.value)
            return (words >> (32 - 8 * kind.itemsize)).astype(f"u{kind.itemsize}").view(kind)
