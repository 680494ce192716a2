"""Measures how far rounding alone moves a model's outputs.

Near a threshold, at a tie, or where large numbers cancel, two right implementations differ by more
than any fixed tolerance. The reference shows such cases itself: it gives other outputs when
the last digits of the input change, or those before a dynamic-range layer. This is asked only where
a module exceeds its tolerance, and the model in float64 does not give the module's outputs either.

The *reference* is the interpreter that a compiled module is compared with. A *dynamic-range* layer
rounds its float input to 8 bits. `files.static` is the model's file in its normalised form.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Protocol

import numpy as np

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import WORST, is_discrete
from tinymlaas.models.reference import Reference, TensorId, open_reference
from tinymlaas.models.rounded_inputs import add_input_rounding
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.reference.front_ends import to_network_inputs
from tinymlaas.module.verify.reference.noisy_models import (
    NOISE_MARGIN,
    NOISE_PATTERNS,
    add_noise_to_sums,
    choose_noise_margins,
    find_rounding_layers,
    make_noisy_models,
    make_noisy_weights,
)
from tinymlaas.module.verify.reference.random_inputs import InputGenerator, Sample
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.module.verify.sample_errors import max_differences

_PERTURBATIONS = 4  # random changes that are tried for each sample
_ULPS = 4  # the largest change of a float input, in units in the last place
# A margin is the factor between the measured change of an output and the error that is allowed.
_QUANTISED_MARGIN = 2.0
_SUM_MARGIN = 6.0  # a plain loop over a short sum errs more than the vector lanes of a reference
# Two scores are tied if they differ by at most this share of the largest magnitude.
_TIE = 1e-5
_TIE_WITH_INT8_WEIGHTS = 5e-4  # such layers round their inputs to 16 bits


class Run(Protocol):
    """Computes the outputs of samples, each of shape (samples, …)."""

    def __call__(
        self, samples: Sequence[Sample], other: Callable[[], Reference] | None = None, /
    ) -> list[Array]:
        """Run the model's reference, or the `other` one that is to be opened."""


def measure_rounding_error(
    files: ModelFiles, drawing: InputGenerator, run: Run, samples: Sequence[Sample]
) -> Array:
    """Return the extra error that rounding can cause, for each sample and model output."""
    expected = run(samples)

    def moved(turns: int, *, outwards: bool) -> Array:
        """Return the largest change of each output over `turns` perturbations of the samples."""
        errors = np.zeros((len(samples), len(expected)))
        for _ in range(turns):
            pairs = [
                drawing.perturb(sample, _ULPS, steps=files.quantised, outwards=outwards)
                for sample in samples
            ]
            for side in zip(*pairs, strict=True):
                try:
                    errors = np.maximum(errors, max_differences(expected, run(side)))
                except Rejection:  # a sample lies at the end of what the model takes
                    continue
        return errors

    # First, perturb the inputs.
    dynamic = has_dynamic_range(files)
    margin = _QUANTISED_MARGIN if files.quantised or dynamic else NOISE_MARGIN
    errors = moved(1 if dynamic else _PERTURBATIONS, outwards=False) * margin
    if not files.quantised and not dynamic:
        # Changes in random directions cancel in a mean, and hardly change how it is rounded.
        errors = np.maximum(errors, moved(_PERTURBATIONS, outwards=True) * _SUM_MARGIN)
    # Second, run models that have noise inside, where their layers round.
    models: Iterable[bytes] = ()
    if dynamic:
        models = make_noisy_models(files.static, _PERTURBATIONS)
    elif files.summary.int8_weights:
        model_format = files.summary.format
        # Beside a loud input, the rounding of a quiet one is larger than that noise.
        rounding = add_input_rounding(files.static, model_format)
        models = chain(make_noisy_weights(files.static, model_format, _PERTURBATIONS), [rounding])
    for model in models:
        noisy = RuntimeFactory(replace(files, static=model, source=None), samples[0])
        differences = max_differences(expected, run(samples, noisy.open_standard))
        errors = np.maximum(errors, differences * margin)
    # Third, at a near tie any class may win, so the discrete outputs may have any error there.
    discrete = [is_discrete(spec) for spec in files.summary.outputs]
    if any(discrete):
        errors[np.ix_(_find_near_ties(files, samples), discrete)] = WORST
    return errors


def measure_summation_error(files: ModelFiles, samples: Sequence[Sample]) -> Array:
    """Return the error that the rounding of a float model's sums can cause, by sample and output.

    The `samples` are one sequence. Unlike noise on them, this also reaches an input of zeros.
    """

    def run(model: bytes, open_runtime: Callable[[RuntimeFactory], Reference]) -> Sequence[Array]:
        runtimes = RuntimeFactory(replace(files, static=model, source=None), samples[0])
        return stack([*map(open_runtime(runtimes).run, samples)])

    no_error = np.zeros((len(samples), len(files.summary.outputs)))
    if has_dynamic_range(files):  # `measure_rounding_error` has added noise inside it
        return no_error
    form = files.summary.format
    margins = choose_noise_margins(samples, linked=files.summary.stateful)[:, None]
    # In float32, the noise would also measure the errors of the reference's own functions.
    for open_runtime in (RuntimeFactory.open_float64_runtime, RuntimeFactory.open_standard):
        with suppress(Rejection):
            expected = run(files.static, open_runtime)
            models = (add_noise_to_sums(files.static, form, n) for n in range(NOISE_PATTERNS))
            moved = [max_differences(expected, run(model, open_runtime)) for model in models]
            return np.asarray(margins * np.max(moved, axis=0))
    return no_error


def has_dynamic_range(files: ModelFiles) -> bool:
    """Return whether a model is TFLite with layers that round their float inputs to 8 bits."""
    return files.summary.format is ModelFormat.TFLITE and bool(find_rounding_layers(files.static))


def _find_near_ties(files: ModelFiles, samples: Sequence[Sample]) -> list[bool]:
    """Return, for each sample, whether the model's two best class scores are nearly tied.

    The votes of trees tie exactly, and stay so when an input changes; the order of a sum decides.
    """
    choices = _argmax_argmin_inputs(files) if files.summary.stream is None else []
    if not choices:
        return [False] * len(samples)
    summary = files.summary
    samples = to_network_inputs(summary.front_end, samples)
    tensor_ids = [tensor_id for tensor_id, _, _ in choices]
    reference: Reference = open_reference(files.static, summary.format, summary.dtype, tensor_ids)
    tie = _TIE_WITH_INT8_WEIGHTS if summary.int8_weights else _TIE
    tied = []
    for sample in samples:
        scores = reference.run(sample)[len(summary.outputs) :]
        # Each choice is a tensor id, an axis and a sign.
        tied.append(any(_is_tie(s, *c[1:], tie) for s, c in zip(scores, choices, strict=True)))
    return tied


def _is_tie(scores: Array, axis: int, sign: int, tie: float) -> bool:
    """Return whether the two best of `sign` × `scores` are within the share `tie` of each other.

    Scores that are all zero have not been rounded, so they are no tie: the first must win.
    """
    if scores.dtype.kind != "f" or scores.shape[axis] < 2:
        return False
    second, first = np.moveaxis(np.sort(sign * scores, axis), axis, 0)[-2:]
    return bool((first - second < tie * np.abs(scores).max(axis)).any())


def _argmax_argmin_inputs(files: ModelFiles) -> list[tuple[TensorId, int, int]]:
    """Find the tensors that an ArgMax (sign 1) or ArgMin (sign -1) reads, with its axis."""
    if files.summary.format is ModelFormat.TFLITE:
        from tinymlaas.models.tflite.model import constant_bytes, read_tflite

        graph = read_tflite(files.static).graphs[0]
        buffers = constant_bytes(files.static)
        operators = graph.operators
        results = [[str(index) for index in operator.outputs] for operator in operators]
        readers = [
            (operator.name, str(operator.inputs[0]), int.from_bytes(axis, "little", signed=True))
            for operator in operators
            if operator.name.startswith("ARG_")
            and (axis := buffers[graph.tensors[operator.inputs[-1]].buffer])
        ]
    else:
        from tinymlaas.models.onnx.graph import parse_onnx

        nodes = parse_onnx(files.static).graph.node
        results = [list(node.output) for node in nodes]
        readers = [
            (node.op_type, node.input[0], sum(a.i for a in node.attribute if a.name == "axis"))
            for node in nodes
            if node.input
        ]
    tensor_ids = {name: (n, k) for n, names in enumerate(results) for k, name in enumerate(names)}
    signs = {"ArgMax": 1, "ARG_MAX": 1, "ArgMin": -1, "ARG_MIN": -1}
    return [
        (tensor_ids[name], axis, signs[kind])
        for kind, name, axis in readers
        if kind in signs and name in tensor_ids
    ]
