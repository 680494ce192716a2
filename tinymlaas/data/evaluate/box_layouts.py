"""Finds the layout of an object detector's outputs.

`box_scores` says which columns hold scores and classes, and `box_coordinates` how the boxes are
written. This module chooses the axis that counts the columns.

Each function returns its best guess, with a doubt unless the evidence decides. Metrics use the
guess, since they read both models alike. A module gets a decoder only if there is no doubt.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, prod
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.box_layout import BoxLayout, OutputChannels
from tinymlaas.contract.models.box_words import ChannelPlace
from tinymlaas.contract.models.detectors import COORDINATES
from tinymlaas.data.evaluate.box_clues import Doubt, LayoutClues
from tinymlaas.data.evaluate.box_coordinates import MIN_CANDIDATES, CoordinateReader, Coordinates
from tinymlaas.data.evaluate.box_scores import RAW_HEAD, ScoreFinder, list_channel_axes
from tinymlaas.data.evaluate.meanings import Array, class_axis, squeeze_inner
from tinymlaas.data.evaluate.objects import read_channels

_MAX_ELEMENTS = 1 << 21  # of each output, in the samples that are looked at


class LayoutGuess(NamedTuple):
    """The likeliest `layout` of an output, if it can have one, and the `doubts` about it.

    The doubts include those about the `coordinates`, which a grid does not have.
    With `is_raw_head`, the shapes are a detector's, and the boxes may still need anchors.
    """

    layout: BoxLayout | None
    doubts: tuple[Doubt, ...] = ()
    coordinates: Coordinates | None = None
    is_raw_head: bool = False

    @property
    def is_possible(self) -> bool:
        """Whether the layout is certain, or options can make it so."""
        return self.layout is not None and all(doubt.is_open for doubt in self.doubts)

    @property
    def may_need_anchors(self) -> bool:
        """Whether the scores may be logits, or the coordinates offsets from cells or anchors."""
        return RAW_HEAD in self.doubts or bool(
            self.coordinates and self.coordinates.may_need_anchors
        )

    @property
    def follows_cells(self) -> bool:
        """Whether the boxes keep to their own places in all samples, and cover the input."""
        return self.coordinates is not None and self.coordinates.follows_cells


def guess_box_layout(outputs: Sequence[Array], position: int, clues: LayoutClues) -> LayoutGuess:
    """Return the layout in which the output at `position` has the coordinates of boxes.

    Each of `outputs` has real numbers, with the samples along its first axis.
    """
    samples = _look_at(outputs)
    shape = samples[position].shape[1:]
    name_count = len(clues.class_names)
    guesses = {
        axis: _guess_rows(samples, channels, prod(shape) // channels.count, clues)
        for axis, channels in list_channel_axes(position, shape, clues.stated.channels).items()
        if channels.count >= COORDINATES
    }
    readable = {axis: guess for axis, guess in guesses.items() if guess.layout is not None}
    if not readable:
        return LayoutGuess(
            None, (Doubt("no output has four coordinates and a score for each box"),)
        )

    def evidence(axis: ChannelPlace) -> tuple[bool, ...]:
        """Return the signs that `axis` has the channels, the strongest first."""
        channel_count = shape[0 if axis is ChannelPlace.FIRST else -1]
        row_lengths = (name_count + COORDINATES, name_count + COORDINATES + 1)
        runs = clues.graph.list_runs(position, axis)
        return (
            # The graph computes scores in some of its columns, and something else in others.
            len({run.kind.is_score for run in runs}) > 1,
            # It has only coordinates, or also a score per class and perhaps one more.
            channel_count == COORDINATES or (name_count > 0 and channel_count in row_lengths),
            clues.count_anchors(prod(shape) // channel_count) > 0,
            # It is much shorter than the axis at the other end.
            2 * channel_count <= max(shape[0], shape[-1]),
            readable[axis].is_possible,
            readable[axis].follows_cells,
        )

    # The index is -1 for the last axis and 0 for the first. The shorter axis wins a tie.
    shortest_first = sorted(readable, key=lambda axis: shape[-(axis is ChannelPlace.LAST)])
    best, *runners_up = sorted(shortest_first, key=evidence, reverse=True)
    guess = readable[best]
    if runners_up and evidence(runners_up[0]) == evidence(best):
        doubt = Doubt("which axis counts the boxes", tuple(ChannelPlace))
        return guess._replace(doubts=(doubt, *guess.doubts))
    return guess


def guess_grid_layout(outputs: Sequence[Array], position: int, clues: LayoutClues) -> LayoutGuess:
    """Return the layout in which the output at `position` is a map whose peaks are objects."""
    samples = _look_at(outputs)
    values = samples[position]
    shape = values.shape[1:]
    if len(shape) not in (2, 3):
        return LayoutGuess(None, (Doubt("it is no map of rows and columns"),))
    name_count = len(clues.class_names)
    channels_by_axis = list_channel_axes(position, shape, clues.stated.channels)
    grids = {ChannelPlace.FIRST: shape[1:], ChannelPlace.LAST: shape[:-1]}
    if len(shape) == 2:
        channels_by_axis = {ChannelPlace.LAST: OutputChannels(output=position)}
        grids = {ChannelPlace.LAST: shape}

    def is_softmax(axis: ChannelPlace) -> bool:
        # The channels are axis 2 of what `read_channels` returns.
        return class_axis(read_channels(values, channels_by_axis[axis], prod(grids[axis]))) == 2

    def evidence(axis: ChannelPlace) -> tuple[bool, ...]:
        """Return the signs that `axis` has the classes, the strongest first."""
        rows, columns = grids[axis]
        width, height = clues.graph.image or (1, 1)
        return (
            channels_by_axis[axis].count > 1 and is_softmax(axis),
            abs(rows * width - columns * height) < max(width, height),  # the input's proportions
            name_count > 0 and channels_by_axis[axis].count - name_count in (0, 1),
        )

    best, *runners_up = sorted(channels_by_axis, key=evidence, reverse=True)
    layout, doubts = ScoreFinder(samples, prod(grids[best]), clues).read_grid(
        channels_by_axis[best]
    )
    if runners_up and evidence(runners_up[0]) == evidence(best):
        doubts = (Doubt("which axis counts the classes", tuple(ChannelPlace)), *doubts)
    return LayoutGuess(layout.model_copy(update={"grid": grids[best]}), doubts)


def read_coordinates(
    outputs: Sequence[Array], layout: BoxLayout, clues: LayoutClues
) -> Coordinates:
    """Return how `outputs` write the boxes in the place where `layout` has its coordinates."""
    assert layout.coordinates is not None  # noqa: S101 - for the type checker
    values = _look_at(outputs)[layout.main_output]
    boxes = read_channels(values, layout.coordinates, layout.candidates)
    return CoordinateReader(boxes, layout, clues).read()


def _guess_rows(
    outputs: Sequence[Array], channels: OutputChannels, candidates: int, clues: LayoutClues
) -> LayoutGuess:
    """Guess the layout if `channels` are all channels of the output that has the coordinates."""
    if (scores := ScoreFinder(outputs, candidates, clues).read_rows(channels)) is None:
        return LayoutGuess(None)
    layout, score_doubts = scores
    box_channels = channels.part(0, COORDINATES)
    boxes = read_channels(outputs[channels.output], box_channels, candidates)
    layout = layout.model_copy(update={"coordinates": box_channels})
    coordinates = CoordinateReader(boxes, layout, clues).read()
    has_detector_shape = candidates >= MIN_CANDIDATES and (
        channels.count == COORDINATES or clues.count_anchors(candidates) > 0
    )
    guess = LayoutGuess(
        layout.model_copy(update={"order": coordinates.order, "in_shares": coordinates.in_shares}),
        (*score_doubts, *coordinates.doubts),
        coordinates,
    )
    return guess._replace(is_raw_head=has_detector_shape and guess.may_need_anchors)


def _look_at(outputs: Sequence[Array]) -> list[Array]:
    """Return evenly spaced samples without axes of length 1, and with 0 for NaN and infinity."""
    step = max(ceil(max(output.size for output in outputs) / _MAX_ELEMENTS), 1)
    subsets = (squeeze_inner(output[::step]).astype(np.float32) for output in outputs)
    return [np.nan_to_num(subset, posinf=0.0, neginf=0.0) for subset in subsets]
