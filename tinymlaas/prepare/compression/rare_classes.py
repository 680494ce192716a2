"""Oversamples rare classes in the training samples, so that compression does not sacrifice them."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import running
from tinymlaas.prepare.compression.network import Inputs, Network, OutputKind

# A rare class is repeated up to this fraction of an equal share of the samples. One of two classes
# then has a fifth of the weight, and --max-loss allows the recall of a class to lose five times as
# much as the accuracy.
_MIN_CLASS_SHARE = 0.4
_MAX_REPEATS = 32
_MIN_PER_CLASS = 16  # with fewer samples for each class, one may be rare by chance


def oversample_rare_classes(network: Network, inputs: Inputs, looked_at: int) -> Inputs:
    """Return the samples shuffled, with those that `network` assigns to a rare class repeated.

    Only the first `looked_at` samples are run. If no class is rare, `inputs` itself is returned.
    """
    rows = choose_rows(network, inputs, looked_at)
    return inputs if rows is None else running.take_rows(inputs, rows)


def choose_rows(network: Network, inputs: Inputs, looked_at: int) -> Array | None:
    """Return the rows that `oversample_rare_classes` takes; None if no class is rare."""
    # A head is the tensor behind an output. Unless it is REAL, it holds the logits of classes.
    heads = [head for head in network.heads if head.kind is not OutputKind.REAL]
    if not heads:
        return None
    count = len(inputs[0])
    values = [head.value for head in heads]
    results = running.run_in_batches(network, running.take_rows(inputs, slice(looked_at)), values)
    repeats = np.ones(count, int)
    for head, logits in zip(heads, results, strict=True):
        answers = logits > 0 if head.kind is OutputKind.BINARY else logits.argmax(axis=-1)
        if answers.size == len(answers):  # a segmentation has many classes in each sample
            classified_rows = slice(len(answers))
            repeats[classified_rows] = np.maximum(
                repeats[classified_rows], _repeat_counts(answers.ravel(), count)
            )
    if repeats.max() == 1:
        return None
    return np.random.default_rng(0).permutation(np.repeat(np.arange(count), repeats))


def _repeat_counts(classes: Array, total: int) -> Array:
    """Return how often to repeat each sample so that rare classes get a fair share of `total`."""
    _, inverse, counts = np.unique(classes, return_inverse=True, return_counts=True)
    min_share = _MIN_CLASS_SHARE / len(counts)
    # A class is rare if it has at most half of the minimum share.
    rare = (2 * counts <= min_share * len(classes)) & (len(classes) >= _MIN_PER_CLASS * len(counts))
    repeats = np.minimum(min_share * total // counts, _MAX_REPEATS).astype(int)
    return np.where(rare, repeats, 1)[inverse]
