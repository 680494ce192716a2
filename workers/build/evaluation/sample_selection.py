"""Selects the samples of a user's file that a module is compared on, if there are too many."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.reference_outputs import classify_samples, rank_samples

# If at most this many samples are selected, up to half are chosen by the channels they activate.
_MAX_PICKED_BY_ACTIVITY = 200
_MAX_RANKED = 1000  # the samples whose activations are examined for that
_RECORDING_CHUNKS = 16  # taken from a recording that is too long to be run whole
# This many times more samples are searched than selected, since a fast interpreter runs them.
_SEARCH_FACTOR = 10


def count_user_samples(task: CompileTask) -> int:
    """Return how many samples from each of the user's files to verify the task's module on."""
    recording = budget.has_variables(task.summary) and task.summary.stream is None
    return budget.recording_count(task) if recording else budget.user_count(task)


def select_samples(
    files: ModelFiles, samples: list[list[Array]], max_count: int
) -> list[list[Array]]:
    """Choose up to `max_count` of the user's `samples` to verify a module on, keeping their order.

    They are evenly spread, but include those for which the model predicts a rare class or activates
    rarely used channels. A model with state gets runs of consecutive samples.
    """
    if len(samples) <= max_count:
        return samples
    # A chunk is a run of consecutive samples. Without state, each sample is a chunk of its own.
    chunk_length = max(max_count // _RECORDING_CHUNKS, 1) if files.summary.stateful else 1
    chunks = [
        samples[start : start + chunk_length] for start in range(0, len(samples), chunk_length)
    ]
    chunks = [
        chunks[number]
        for number in _spread(len(chunks), _SEARCH_FACTOR * max_count // chunk_length)
    ]
    evenly_spread = _spread(len(chunks), max_count // chunk_length)
    searched = [sample for chunk in chunks for sample in chunk]
    # Decision trees get only evenly spread samples, since these also give their mean time.
    if files.summary.trees is not None:
        selected_chunks = []
    elif max_count <= _MAX_PICKED_BY_ACTIVITY and not files.summary.stateful:
        selected_chunks = _pick_by_activity(files, searched, max_count // 2)
    else:
        classes = classify_samples(files, searched)
        classes_by_chunk = [
            set(classes[start : start + chunk_length])
            for start in range(0, len(classes), chunk_length)
        ]
        selected_chunks = _find_rare_classes(
            evenly_spread, classes_by_chunk, with_previous=chunk_length > 1
        )[: len(evenly_spread)]
    # Fill up with evenly spread chunks.
    rest = sorted(set(evenly_spread) - set(selected_chunks))
    selected_chunks += [
        rest[number] for number in _spread(len(rest), len(evenly_spread) - len(selected_chunks))
    ]
    return [sample for number in sorted(selected_chunks) for sample in chunks[number]]


def _pick_by_activity(files: ModelFiles, samples: list[list[Array]], count: int) -> list[int]:
    """Return the indices of up to `count` samples that together activate most of the model."""
    ranked = _spread(len(samples), _MAX_RANKED)
    return [ranked[n] for n in rank_samples(files, [samples[n] for n in ranked], count)]


def _spread(total: int, max_count: int) -> list[int]:
    """Return up to `max_count` evenly spaced indices below `total`."""
    count = min(total, max_count)
    return [number * total // count for number in range(count)]


def _find_rare_classes(
    preferred_chunks: Sequence[int], won: Sequence[set[int]], *, with_previous: bool
) -> list[int]:
    """Pick chunks of samples until every predicted class occurs in one; return their indices.

    `won[i]` has the classes predicted in chunk i. The `preferred_chunks` are tried first.
    `with_previous` adds the chunk before each, because the event may begin there.
    """
    needed: dict[int, None] = {}  # an ordered set
    covered_classes: set[int] = set()
    for number in (*preferred_chunks, *range(len(won))) if won else ():
        if not won[number] <= covered_classes:
            covered_classes |= won[number]
            needed |= dict.fromkeys((max(number - with_previous, 0), number))
    return list(needed)
