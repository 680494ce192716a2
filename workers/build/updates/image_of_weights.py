"""Makes the image of an updatable module's weights, and runs such images with the module's code.

An updatable module can be given new weights without a new build. A module is `bound` once one set
of weights has been put into its archive, so that it can be run.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.errors import Rejection
from tinymlaas.models.arrays import Array
from tinymlaas.module import image_meaning
from tinymlaas.module.archive import Archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.image import Image
from tinymlaas.module.updatable import describe_weights, read_constants, require_updatable
from tinymlaas.module.verify.replay.archive_run import run_archive, verify_golden
from tinymlaas.module.verify.replay.other_weights import with_constants
from tinymlaas.module.verify.run import RunResult
from tinymlaas.module.weights_image import decode_weights
from tinymlaas.workers.build.delivery.image_self_test import (
    add_test_sequence,
    generate_first_calls,
    make_seeded_calls_test,
    make_self_test,
)

Outputs = Sequence[Sequence[Array]]


def make_own_weights_image(archive: Archive, cache: Path) -> tuple[Image, RunResult]:
    """Return the image of an updatable module's own weights, and the run that has verified it.

    Raises:
        Rejection: the module is not updatable, or has never been run.
        VerificationError: with these constants its code does not give the golden outputs.
    """
    require_updatable(archive)
    require_verified(archive)
    bound = with_constants(archive, read_constants(archive))
    golden = decode_golden(archive.members)
    simulation, tested = run_with_self_test(
        bound, split_samples(golden.inputs, golden.samples), cache
    )
    verify_golden(archive, golden, simulation)
    return pack_weights(bound, cache, simulation, tested), simulation


def require_verified(archive: Archive) -> None:
    """Refuse a module that no simulator has run: weights for it could not be verified either."""
    if archive.manifest.verification is None:
        raise Rejection(
            f"the module {archive.manifest.name} was built but never run, so weights for it cannot "
            "be verified: 'tinymlaas doctor' says which simulator is missing"
        )


def run_with_self_test(
    bound: Archive,
    samples: list[list[Array]],
    cache: Path,
    *,
    thorough: bool = False,
    arena_samples: Sequence[int] = (),
) -> tuple[RunResult, Outputs]:
    """Simulate the module `bound` on `samples` and, after a reset, on its self-test's inputs.

    Returns the run for `samples`, and the self-test's outputs. `arena_samples` has the indices of
    the samples after which the arena is dumped.
    """
    count = len(samples)
    inputs = [*samples, *generate_first_calls(bound.manifest)]
    simulation = run_archive(
        bound, inputs, cache, thorough=thorough, arena_samples=arena_samples, resets=[count]
    )
    return replace(simulation, outputs=simulation.outputs[:count]), simulation.outputs[count:]


def pack_weights(bound: Archive, cache: Path, simulation: RunResult, tested: Outputs) -> Image:
    """Return the unsigned image that brings a module's weights to devices, with a self-test.

    `bound` is the module with those weights, from `with_constants`. `simulation` and `tested`
    come from `run_with_self_test`, on samples that begin with the golden ones.
    """
    manifest = bound.manifest
    # The firmware's own C compiler builds the code, and may round floats differently.
    may_round_otherwise = require_updatable(bound).has_floats
    weights_image = describe_weights(bound, read_constants(bound))

    def run(samples: list[list[Array]]) -> Outputs:
        return run_archive(bound, samples, cache).outputs

    if manifest.stateful:
        calls, test = make_seeded_calls_test(manifest, tested, rounds_otherwise=may_round_otherwise)
    else:
        calls = 1
        test = make_self_test(manifest, tested[0], run, rounds_otherwise=may_round_otherwise)
    golden = decode_golden(bound.members)
    meaning = image_meaning.infer_meaning_code(manifest, golden)
    weights_image = replace(
        weights_image, content=weights_image.content + test, selftest_calls=calls, meaning=meaning
    )
    if not require_updatable(bound).has_test_sequence:
        return weights_image
    inputs = split_samples(golden.inputs, golden.samples)
    return add_test_sequence(
        weights_image, manifest, inputs, simulation.outputs, rounds_otherwise=may_round_otherwise
    )


def run_weights_image(
    weights_image: Image, code: Archive, samples: list[list[Array]], cache: Path
) -> RunResult:
    """Simulate the module `code` on `samples`, with the weights in `weights_image`.

    An image without weights selects the module's own. Raises as `run_archive` does.
    """
    # In an image of weights, `setup` is the offset of the constants, or 0 if it has none.
    constants = (
        decode_weights(weights_image).constants if weights_image.setup else read_constants(code)
    )
    shapes = [tensor.spec.shape for tensor in code.manifest.inputs]
    shaped = [[x.reshape(shape) for x, shape in zip(s, shapes, strict=True)] for s in samples]
    return run_archive(with_constants(code, constants), shaped, cache)
