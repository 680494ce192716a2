"""Varies the samples of a signal, and has the teacher label them once for all students.

A student that starts from nothing needs far more variety than a pruned network, and running the
teacher takes longer than a student's step of training. To "vary" a sample is to augment it. A
varied sample's origin, or source, is the row of the training sample that it was made from. A "head"
is a tensor at which a student is compared with the teacher. A "front end" computes the model's
input features from a raw recording.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, float_run
from tinymlaas.prepare.compression import running, variation
from tinymlaas.prepare.compression.distillation import Teacher
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import Inputs, Network, OutputKind, to_graph
from tinymlaas.prepare.compression.time_axis import TimeLayout
from tinymlaas.prepare.compression.variation import Augmentation
from tinymlaas.prepare.quantise.network_inputs import RawSignals

MAX_POOL_BYTES = 3 << 27  # 384 MiB
_MIN_POOL_SAMPLES = 512
_CHUNK_SAMPLES = 2048
_CHUNK_BYTES = 1 << 24
# Limits the teacher's work on the whole pool.
_MAX_TEACHER_MACS = 3e11
# LiteRT's overhead for each operator, in multiply-accumulates.
_MACS_PER_OPERATOR = 5000
# These limit how many varied recordings go through the front end: by its work, and by their number.
_MAX_FEATURE_WORK = 2e9
_MAX_RAW_SAMPLES = 8192
# One sample in this many is only shifted and mirrored, without any other variation.
_ONLY_SHIFTED_ONE_IN = 8
# If the teacher agrees with a smaller share of the labels, they are taken to mean something else.
_MIN_AGREEMENT = 0.5
_NO_LABEL = -1


@dataclass(frozen=True, eq=False)
class LabelledPool:
    """Varied `inputs` with the teacher's `answers`, which are one array for each of its heads.

    `corrected` says that the user's labels have overruled some answers.
    """

    inputs: Inputs
    answers: Sequence[Array]
    corrected: bool = False

    def draw(
        self, terms: Sequence[DivergenceTerm], count: int, generator: np.random.Generator
    ) -> list[Array]:
        """Return `count` random inputs, followed by the answers for each of `terms`."""
        rows = generator.integers(len(self.inputs[0]), size=count)
        return running.take_rows([*self.inputs, *self.answers[: len(terms)]], rows)


@dataclass(frozen=True)
class KnownSamples:
    """What is known of a teacher's samples besides their values, by their positions.

    `labels` are classes of the first head. `raw` has the recordings behind a front end's features.
    """

    labels: Array | None = None
    raw: RawSignals | None = None


def label_pool(
    teacher: Teacher,
    heads: Sequence[DivergenceTerm],
    layout: TimeLayout,
    known_samples: KnownSamples,
    max_count: int,
    report: Callable[[int, int], None],
) -> LabelledPool:
    """Return up to `max_count` varied samples and the teacher's answers, as time and memory allow.

    `report` is told how many of how many are done.
    """
    network = teacher.network
    generator = np.random.default_rng(0)
    shape = network.shapes[network.inputs[0]]
    # Choose the size of the pool. A sample is its input and its answers, in float32.
    sample_bytes = 4 * (prod(shape) + sum(network.element_count(term.head.value) for term in heads))
    count = min(
        max_count, int(_MAX_TEACHER_MACS / _count_macs(network)), MAX_POOL_BYTES // sample_bytes
    )
    count = max(count, min(_MIN_POOL_SAMPLES, MAX_POOL_BYTES // sample_bytes))
    x, origins = _add_varied_recordings(
        teacher.inputs[0], known_samples.raw, min(count, _MAX_RAW_SAMPLES)
    )
    vary = _make_variation(teacher, layout)
    # Vary and label the samples a chunk at a time.
    inputs = np.empty((count, *shape), FLOAT)
    sources = np.empty(count, int)
    answers = [np.empty((count, *network.shapes[term.head.value]), FLOAT) for term in heads]
    chunk = max(min(_CHUNK_SAMPLES, _CHUNK_BYTES // sample_bytes), 1)
    for start in range(0, count, chunk):
        report(start, count)
        rows = slice(start, start + chunk)
        inputs[rows], sources[rows] = vary(x, origins, len(sources[rows]), generator)
        for answer, chunk_answer in zip(
            answers, _run_teacher(network, heads, inputs[rows]), strict=True
        ):
            answer[rows] = chunk_answer
    corrected = False
    if known_samples.labels is not None and _is_one_class(heads[0], answers[0]):
        unvaried_answers = _run_teacher(network, heads[:1], teacher.inputs[0][:count])[0]
        corrected = _correct_answers(answers[0], sources, unvaried_answers, known_samples.labels)
    return LabelledPool([inputs], answers, corrected)


def _count_macs(network: Network) -> int:
    layers = (node for node in network.nodes if node.weights is not None)
    macs = sum(node.weight_array.size * network.channel_size(node.output) for node in layers)
    return macs + _MACS_PER_OPERATOR * len(network.nodes)


def _run_teacher(network: Network, heads: Sequence[DivergenceTerm], x: Array) -> list[Array]:
    graph, tensors = to_graph(network)
    values = list(dict.fromkeys(term.head.value for term in heads))
    graph = graph.subgraph([tensors[value] for value in values])
    results = float_run.run_samples(graph, ([sample] for sample in x), fast=True)
    outputs_by_value = dict(zip(values, map(np.stack, zip(*results, strict=True)), strict=True))
    return [term.transform(outputs_by_value[term.head.value]) for term in heads]


def _add_varied_recordings(x: Array, raw: RawSignals | None, max_count: int) -> tuple[Array, Array]:
    """Return `x` and the features of varied recordings, and for each the row of `x` behind it."""
    origins = np.arange(len(x))
    if raw is None:
        return x, origins
    generator = np.random.default_rng(0)
    count = min(
        max_count, int(_MAX_FEATURE_WORK / raw.front_end.work), MAX_POOL_BYTES // 4 // x[0].nbytes
    )
    rows = np.resize(generator.permutation(list(raw.signals)), count)
    varied_features = np.empty((count, *x.shape[1:]), FLOAT)
    for index, (row, other) in enumerate(zip(rows, np.roll(rows, 1), strict=True)):
        varied = variation.vary_recording(raw.signals[row], raw.signals[other], generator)
        varied_features[index] = raw.compute_features(varied)
    return np.concatenate([x, varied_features]), np.concatenate([origins, rows])


def _make_variation(
    teacher: Teacher, layout: TimeLayout
) -> Callable[[Array, Array, int, np.random.Generator], tuple[Array, Array]]:
    """Return a function that draws varied samples, each with the origin of its main part."""
    shape = teacher.inputs[0].shape[1:]
    safe_augmentation = teacher.variation
    # The input can be varied along time only if the layout describes all of it.
    along_time = prod(layout.shape) == prod(shape)
    sample_shape = layout.shape if along_time else shape
    shifts = safe_augmentation.shifts[0]
    mirrors = safe_augmentation.mirrors[0]
    if along_time:
        # In `layout.shape`, time is axis 2 once the samples' axis is counted.
        shifts = (2,) if layout.shifts else ()
        mirrors = ()
    # The axes to shift and mirror for two arrays: the samples, and their origins, which have none.
    augmentation = Augmentation((shifts, ()), (mirrors, ()))

    def vary(
        x: Array, origins: Array, count: int, generator: np.random.Generator
    ) -> tuple[Array, Array]:
        samples_and_origins = [x.reshape(-1, *sample_shape), origins]
        only_shifted = count // _ONLY_SHIFTED_ONE_IN
        varied, sources = augmentation.augment(samples_and_origins, count, generator)
        if along_time:
            varied = variation.vary_along_time(varied, generator, stretch=layout.shifts)
        varied[:only_shifted], sources[:only_shifted] = augmentation.shift_flip(
            samples_and_origins, only_shifted, generator
        )
        return varied.reshape(-1, *shape), sources

    return vary


def _is_one_class(head: DivergenceTerm, answers: Array) -> bool:
    """Return whether `head` puts a whole sample into one class."""
    kind = head.head.kind
    size = answers[0].size
    return bool(size == {OutputKind.CLASSES: answers.shape[-1], OutputKind.BINARY: 1}.get(kind))


def _correct_answers(
    answers: Array, sources: Array, unvaried_answers: Array, labels: Array
) -> bool:
    """Correct the teacher where it repeats a mistake on a variation of a labelled sample.

    `unvaried_answers` are its answers for the first samples as they are. The probabilities of the
    wrong and the right class change places, so the rest of what the teacher knows stays (Wen et
    al., "Preparing lessons", 2019). Returns whether anything was corrected.
    """

    def classify(probabilities: Array) -> Array:
        rows = probabilities.reshape(len(probabilities), -1)
        return np.asarray(rows.argmax(axis=1) if rows.shape[1] > 1 else rows[:, 0] > 0.5, int)

    rows = answers.reshape(len(answers), -1)
    teacher_classes = np.full(len(labels), _NO_LABEL)
    teacher_classes[: len(unvaried_answers)] = classify(unvaried_answers)
    valid = (labels >= 0) & (labels < max(rows.shape[1], 2))
    if np.mean((teacher_classes == labels)[: len(unvaried_answers)]) < _MIN_AGREEMENT:
        return False
    wrong = teacher_classes[sources]
    right = labels[sources]
    mistakes = np.flatnonzero(valid[sources] & (wrong != right) & (classify(answers) == wrong))
    # `rows` is a view, so this changes `answers`. A single column is a binary probability.
    if rows.shape[1] == 1:
        rows[mistakes] = 1 - rows[mistakes]
    else:
        rows[mistakes, wrong[mistakes]], rows[mistakes, right[mistakes]] = (
            rows[mistakes, right[mistakes]],
            rows[mistakes, wrong[mistakes]],
        )
    return bool(len(mistakes))
