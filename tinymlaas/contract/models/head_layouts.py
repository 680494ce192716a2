"""Finds where a detector's outputs have the raw heads that the user has described.

It uses the outputs' shapes, the graph's last operators and the class names, and no values. Whatever
these leave open is asked for, and never guessed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from math import ceil, prod

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_layout import (
    BoxLayout,
    HeadColumns,
    HeadPart,
    OutputChannels,
    RawHeads,
)
from tinymlaas.contract.models.box_words import ChannelPlace
from tinymlaas.contract.models.detectors import COORDINATES, begins_with_background
from tinymlaas.contract.models.graph_facts import ColumnKind, ColumnRun, GraphFacts, slice_runs
from tinymlaas.contract.models.head_description import (
    Activation,
    ColumnRole,
    HeadDescription,
    HeadKind,
    unpack_anchors,
)
from tinymlaas.contract.tensors import TensorSpec

_STRIDES = (4, 8, 16, 32, 64, 128)
_USUAL_BINS = (1, 16)  # of YOLO26, and of YOLOv8 to YOLO12
_MAX_OUTPUTS = 32  # later outputs are not searched
_MAX_SHAPES_SHOWN = 9
_ASK_FOR_CLASSES = "how many classes it has: give --labels, or the key classes"
_ASK_FOR_OUTPUTS = "which outputs are its heads: name them with box_outputs and score_outputs"
_ASK_FOR_BINS = "how many numbers each side of a box has: write bins = 16, or 1"
_ASK_FOR_ROW_ORDER = (
    "the order of its rows: write anchors_first = true if all cells of an anchor come before the "
    "next anchor's, as in PyTorch, and otherwise false"
)


class _OpenQuestion(UsageError):
    """The description lacks a fact. A model's graph or metadata may have it."""

    def __init__(self, question: str) -> None:
        super().__init__(f"--heads: the model does not show {question}")


@dataclass(frozen=True)
class _View:
    """An output as `candidates` rows of `count` columns, which lie on the grids of `strides`.

    With `anchor_step`, each row has so many elements to the same cell's next anchor. Without it,
    the anchors are part of the list of rows.
    """

    output: int
    count: int
    candidates: int
    candidate_step: int
    channel_step: int
    strides: tuple[int, ...] = ()
    anchor_step: int | None = None
    first: int = 0

    def part(self, skipped: int, count: int) -> _View:
        return replace(self, first=self.first + skipped, count=count)

    def locate(self, start: int = 0, candidate_factor: int = 1) -> HeadColumns:
        """Return these columns of the rows that begin at the element `start`."""
        return HeadColumns(
            output=self.output,
            start=start + self.first * self.channel_step,
            candidate_step=self.candidate_step * candidate_factor,
            channel_step=self.channel_step,
        )


_Head = dict[ColumnRole, _View]


def fit_heads(
    description: HeadDescription,
    outputs: Sequence[TensorSpec],
    graph: GraphFacts,
    class_names: Sequence[str],
) -> BoxLayout:
    """Return the layout of the described heads in a model's `outputs`.

    Raises:
        UsageError: the description does not fit them, or leaves something open.
    """
    fitter = _SsdFitter if description.kind is HeadKind.SSD else _YoloFitter
    return fitter(description, outputs[:_MAX_OUTPUTS], graph, class_names).fit()


def check_head_shapes(
    description: HeadDescription,
    outputs: Sequence[TensorSpec],
    image: tuple[int, int] | None,
    class_names: Sequence[str],
) -> None:
    """Raise the errors of `fit_heads` that the shapes show without the model's graph."""
    with suppress(_OpenQuestion):
        fit_heads(description, outputs, GraphFacts(image=image), class_names)


class _Fitter:
    """What fitting a description takes for every kind of head."""

    def __init__(
        self,
        description: HeadDescription,
        outputs: Sequence[TensorSpec],
        graph: GraphFacts,
        class_names: Sequence[str],
    ) -> None:
        self._description = description
        self._outputs = outputs
        self._graph = graph
        self._names = class_names
        self._box_outputs = self._find_outputs(description.box_outputs)
        self._score_outputs = self._find_outputs(description.score_outputs)

    def _misfit(self, reason: str) -> UsageError:
        shapes = [f"{x.name[:60]!r} {list(x.shape)}" for x in self._outputs[:_MAX_SHAPES_SHOWN]]
        shapes += ["…"] * (len(self._outputs) > _MAX_SHAPES_SHOWN)
        return UsageError(
            f"--heads does not fit the outputs: {reason}. The outputs are {', '.join(shapes)}. "
            "Correct the description of the heads"
        )

    def _find_outputs(self, names: Sequence[str]) -> list[int]:
        numbers = {output.name: number for number, output in enumerate(self._outputs)}
        for name in names:
            if name not in numbers:
                raise self._misfit(f"none is called {name[:60]!r}")
        return [numbers[name] for name in dict.fromkeys(names)]

    def _list_runs(self, view: _View) -> list[ColumnRun]:
        """Return what the graph says of the columns of `view`, or nothing if that is unknown."""
        axis = ChannelPlace.LAST if view.channel_step == 1 else ChannelPlace.FIRST
        runs = self._graph.list_runs(view.output, axis)
        if view.candidate_step == view.count == 1 and not runs:  # a list has only the last axis
            runs = self._graph.list_runs(view.output, ChannelPlace.LAST)
        if len(runs) == 1:  # all elements are of one kind, whichever axis has the columns
            return list(runs)
        return slice_runs(runs, view.first, view.count)

    def _is_activated(self, view: _View) -> bool:
        """Return whether the graph shows that a sigmoid or a softmax has computed these columns."""
        runs = self._list_runs(view)
        return bool(runs) and all(run.kind.is_score for run in runs)

    def _is_linear(self, view: _View) -> bool:
        return {run.kind for run in self._list_runs(view)} == {ColumnKind.LINEAR}

    def _count_other_columns(self, box_count: int) -> int:
        """Return the columns of an output with boxes and scores that are no scores of classes."""
        extra_count = sum(column for column in self._description.columns if isinstance(column, int))
        return box_count + (ColumnRole.OBJECTNESS in self._description.roles) + extra_count

    def _split(self, view: _View, box_count: int) -> _Head:
        """Return the parts of an output that has both the boxes and the scores."""
        counts = {
            ColumnRole.BOX: box_count,
            ColumnRole.OBJECTNESS: 1,
            ColumnRole.SCORES: view.count - self._count_other_columns(box_count),
        }
        head = {}
        skipped = 0
        for column in self._description.columns or self._description.roles:
            if isinstance(column, ColumnRole):
                head[column] = view.part(skipped, counts[column])
            skipped += counts[column] if isinstance(column, ColumnRole) else column
        return head

    def _find_activation(self, heads: Sequence[_Head], of_logits: Activation | None) -> Activation:
        """Return what the scores still need. If they are logits, that is `of_logits`, if known."""
        stated_activation = self._description.activation
        views = [view for head in heads for role, view in head.items() if role != ColumnRole.BOX]
        is_activated = list(map(self._is_activated, views))
        if any(is_activated) and (
            stated_activation not in (None, Activation.NONE) or not all(is_activated)
        ):
            raise self._misfit("the graph applies a sigmoid or a softmax to some scores already")
        if stated_activation is not None or all(is_activated):
            return stated_activation or Activation.NONE
        if of_logits is not None and all(map(self._is_linear, views)):
            return of_logits
        choices = '"sigmoid"' if of_logits else '"sigmoid", "softmax"'
        raise _OpenQuestion(f'what its scores still need: write activation = {choices} or "none"')

    def _count_stated_classes(self) -> int:
        """Return the number of classes by the description, the names or the metadata, or 0."""
        name_count = len(self._names) - begins_with_background(self._names)
        return self._description.classes or name_count or self._graph.class_count

    def _make_layout(
        self, heads: RawHeads, class_count: int, *, has_background: bool = False
    ) -> BoxLayout:
        surplus = len(self._names) - class_count
        names_background = has_background or begins_with_background(self._names)
        if self._names and surplus not in (0, int(names_background)):
            raise UsageError(
                f"--labels has {len(self._names):,} names, but the heads have {class_count:,} "
                "classes: give one name for each"
            )
        return BoxLayout(
            candidates=sum(part.candidates for part in heads.parts),
            scores=OutputChannels(output=heads.parts[0].scores.output, count=class_count),
            heads=heads,
            in_shares=heads.kind is HeadKind.SSD,
            has_background=has_background,
            first_class=max(surplus, 0),
            must_understand=("heads",),
        )


class _YoloFitter(_Fitter):
    """Fits heads whose candidates are the cells of a grid for each stride."""

    @property
    def _anchor_count(self) -> int:
        anchors = self._description.anchors
        return len(anchors[0]) // 2 if anchors else 1

    def fit(self) -> BoxLayout:
        if self._graph.image is None:
            raise self._misfit("the model's first input is no picture")
        layouts = []
        errors = []
        readings = self._list_readings()
        for views in readings:
            try:
                layouts.append(self._fit_views(views))
            except UsageError as error:
                errors.append(error)
        questions = [error for error in errors if isinstance(error, _OpenQuestion)]
        if not layouts:
            raise (questions or errors)[0]
        if len(layouts) + len(questions) > 1:
            if all(view.channel_step == 1 for views in readings for view in views):
                raise _OpenQuestion(_ASK_FOR_ROW_ORDER)
            raise _OpenQuestion('which axis has the channels: write channels = "first" or "last"')
        return layouts[0]

    def _fit_views(self, views: Sequence[_View]) -> BoxLayout:
        groups: dict[tuple[int, ...], list[_View]] = {}
        for view in views:
            groups.setdefault(view.strides, []).append(view)
        heads = list(filter(None, map(self._find_head, groups.values())))
        strides = self._list_strides(heads, groups)
        widths = {(head[ColumnRole.BOX].count, head[ColumnRole.SCORES].count) for head in heads}
        if len(widths) > 1:
            raise self._misfit("its strides have different numbers of columns")
        ((box_count, class_count),) = widths
        activation = self._find_activation(heads, Activation.SIGMOID)
        # Some exports of YOLOv5 end in a sigmoid of all columns, and others in none.
        activated_boxes = {self._is_activated(head[ColumnRole.BOX]) for head in heads}
        is_v5 = self._description.kind is HeadKind.YOLOV5
        if not is_v5 and True in activated_boxes:
            raise self._misfit("a sigmoid or a softmax computes the boxes: check the key columns")
        has_linear_boxes = all(self._is_linear(head[ColumnRole.BOX]) for head in heads)
        has_logits = has_linear_boxes or activation is Activation.SIGMOID
        parts = sorted(
            (part for head in heads for part in self._list_parts(head, strides)),
            key=lambda part: strides.index(part.stride),
        )
        raw_heads = RawHeads(
            kind=self._description.kind,
            parts=tuple(parts),
            activation=activation,
            bins=box_count // COORDINATES,
            boxes_need_sigmoid=is_v5 and has_logits and True not in activated_boxes,
        )
        return self._make_layout(raw_heads, class_count)

    def _find_grid(self, stride: int) -> tuple[int, int]:
        width, height = self._graph.image or (0, 0)
        return ceil(height / stride), ceil(width / stride)

    def _list_readings(self) -> list[tuple[_View, ...]]:
        """Return the outputs that lie on grids, for each order of the axes that suits most.

        One output may suit several orders, as three anchors on a grid of 3×3 cells do.
        """
        stated_side = self._description.channels
        stated_order = self._description.anchors_first
        named_outputs = {*self._box_outputs, *self._score_outputs}
        numbers = sorted(named_outputs) if self._box_outputs else range(len(self._outputs))
        readings = dict.fromkeys(
            tuple(
                view
                for number in numbers
                if (view := self._view(number, is_last=is_last, anchors_first=anchors_first))
            )
            for is_last in ((stated_side == "last",) if stated_side else (False, True))
            for anchors_first in ((True, False) if stated_order is None else (stated_order,))
        )
        if not (view_count := max(map(len, readings))):
            raise self._misfit("none has the cells of a grid over the input")
        return [views for views in readings if len(views) == view_count]

    def _view(self, number: int, *, is_last: bool, anchors_first: bool) -> _View | None:
        """Return an output as the cells of one or more grids, if its shape allows that.

        `anchors_first` says whether an axis of anchors comes before or after those of the grid.
        """
        batch, *shape = self._outputs[number].shape or (0,)
        if batch != 1 or not shape:
            return None
        anchors = self._anchor_count
        stated_strides = self._description.strides
        count, rest = divmod(prod(shape), anchors)
        for stride in stated_strides or _STRIDES:
            grid = self._find_grid(stride)
            cells = prod(grid)
            width = count // cells
            # For each shape: the elements to the next cell, the next column and the next anchor.
            planes = (1, cells, width * cells)
            rows = (anchors * width, 1, width)
            steps_by_shape = {(anchors * width, *grid): planes, (anchors, width, *grid): planes}
            if is_last:
                steps_by_shape = {(*grid, anchors * width): rows}
                if anchors_first:
                    steps_by_shape[anchors, *grid, width] = (width, 1, width * cells)
                else:
                    steps_by_shape[*grid, anchors, width] = rows
            if not rest and (steps := steps_by_shape.get(tuple(shape))):
                cell_step, channel_step, anchor_step = steps
                return _View(
                    output=number,
                    count=width,
                    candidates=cells,
                    candidate_step=cell_step,
                    channel_step=channel_step,
                    strides=(stride,),
                    anchor_step=anchor_step,
                )
        if len(shape) != 2:
            return None
        length, width = shape if is_last else shape[::-1]
        for strides in _list_pyramids(stated_strides or _STRIDES):
            if length == anchors * sum(prod(self._find_grid(stride)) for stride in strides):
                row_step, channel_step = (width, 1) if is_last else (1, length)
                return _View(number, width, length, row_step, channel_step, strides)
        return None

    def _find_head(self, views: Sequence[_View]) -> _Head | None:
        """Return the head among the outputs of the same grids; None if they hold something else."""
        description = self._description
        is_v5 = description.kind is HeadKind.YOLOV5
        bins = (1,) if is_v5 else (description.bins,) if description.bins else _USUAL_BINS
        box_counts = [COORDINATES * count for count in bins]
        class_count = self._count_stated_classes()
        box_views = [x for x in views if x.output in self._box_outputs or not self._box_outputs]
        score_views = [
            view
            for view in views
            if view.output in self._score_outputs or not self._score_outputs
            if class_count in (0, view.count) and not (is_v5 or description.columns)
        ]
        heads = [
            {ColumnRole.BOX: boxes, ColumnRole.SCORES: scores}
            for boxes in box_views
            if boxes.count == COORDINATES * (description.bins or boxes.count // COORDINATES)
            if not self._is_activated(boxes)
            for scores in score_views
            if scores is not boxes
        ]
        # An unusual width may be that of boxes with scores, beside key points or an angle.
        is_evident = (len(heads), len(views)) == (1, 2) and (
            heads[0][ColumnRole.BOX].count in box_counts
        )
        if not class_count and not is_evident:
            raise _OpenQuestion(_ASK_FOR_CLASSES)
        heads += [
            self._split(view, box_count)
            for view in box_views
            for box_count in box_counts
            if class_count and view.count == self._count_other_columns(box_count) + class_count
            if not self._score_outputs
        ]
        if len({head[ColumnRole.BOX].count for head in heads}) > 1:
            raise _OpenQuestion(_ASK_FOR_BINS)
        if len(heads) > 1:
            raise _OpenQuestion(_ASK_FOR_OUTPUTS)
        return next(iter(heads), None)

    def _list_strides(
        self, heads: Sequence[_Head], groups: dict[tuple[int, ...], list[_View]]
    ) -> list[int]:
        """Return the strides of `heads` in the description's order, if no grid is left out."""
        strides = sorted(stride for head in heads for stride in head[ColumnRole.BOX].strides)
        if len(set(strides)) < len(strides):
            raise _OpenQuestion(_ASK_FOR_OUTPUTS)
        stated_strides = self._description.strides
        # A finer grid without a head is no fault: it has the prototypes of masks.
        grids = {stride for group in groups for stride in group if stride > min(strides, default=0)}
        if missing := sorted({*grids, *stated_strides} - set(strides)):
            raise self._misfit(f"for the stride {missing[0]}, {self._describe_columns()}")
        anchors = self._description.anchors
        if anchors and len(anchors) != len(strides):
            raise self._misfit(f"they have the strides {strides}, and anchors {len(anchors)} lists")
        return list(stated_strides) or strides

    def _describe_columns(self) -> str:
        class_count = self._count_stated_classes()
        advice = 'If they have further columns, such as key points, count these as in columns = ["'
        advice += '", "'.join(self._description.roles) + '", 51]'
        if self._description.kind is HeadKind.YOLOV5:
            width = self._count_other_columns(COORDINATES) + class_count
            return f"none has {self._anchor_count} anchors of {width:,} columns. {advice}"
        bins = self._description.bins or " or ".join(map(str, _USUAL_BINS))
        return (
            f"none has 4 sides of {bins} bins with the scores of {class_count:,} classes. Check "
            f"bins and the classes. {advice}"
        )

    def _list_parts(self, head: _Head, strides: Sequence[int]) -> Iterator[HeadPart]:
        """Yield a part for each anchor of each stride of `head`."""
        anchors = self._anchor_count
        anchors_first = self._description.anchors_first
        if anchors > 1 and head[ColumnRole.BOX].anchor_step is None and anchors_first is None:
            raise _OpenQuestion(_ASK_FOR_ROW_ORDER)
        first_row = 0
        for stride in head[ColumnRole.BOX].strides:
            rows, columns = self._find_grid(stride)
            sizes = (
                self._description.anchors[strides.index(stride)]
                if self._description.anchors
                else ()
            )
            for anchor in range(anchors):
                row = first_row + anchor * (rows * columns if anchors_first else 1)
                places = {
                    role: view.locate(anchor * view.anchor_step)
                    if view.anchor_step is not None
                    else view.locate(row * view.candidate_step, 1 if anchors_first else anchors)
                    for role, view in head.items()
                }
                yield HeadPart(
                    candidates=rows * columns,
                    boxes=places[ColumnRole.BOX],
                    scores=places[ColumnRole.SCORES],
                    objectness=places.get(ColumnRole.OBJECTNESS),
                    first_column=head[ColumnRole.BOX].first,
                    stride=stride,
                    grid_width=columns,
                    anchor=sizes[2 * anchor : 2 * anchor + 2] or (0, 0),
                )
            first_row += anchors * rows * columns


def _list_pyramids(strides: Sequence[int]) -> Iterator[tuple[int, ...]]:
    """Yield each run of adjacent `strides`, as an output may join them."""
    for first in range(len(strides)):
        for end in range(first + 1, len(strides) + 1):
            yield tuple(strides[first:end])


class _SsdFitter(_Fitter):
    """Fits heads whose candidates are the rows of a table of anchors."""

    def fit(self) -> BoxLayout:
        description = self._description
        anchor_count = len(unpack_anchors(description.packed_anchors))
        is_listed = len(self._box_outputs) > 1
        heads = self._join_outputs() if is_listed else [self._find_head(anchor_count)]
        candidates = sum(head[ColumnRole.BOX].candidates for head in heads)
        if candidates != anchor_count:
            raise self._misfit(f"they have {candidates:,} boxes for {anchor_count:,} anchors")
        if any(self._is_activated(head[ColumnRole.BOX]) for head in heads):
            raise self._misfit("a sigmoid or a softmax computes the boxes, so they are no offsets")
        activation = self._find_activation(heads, None)
        scores = heads[0][ColumnRole.SCORES]
        has_background = self._has_background(scores, activation)
        class_count = scores.count - has_background
        if not class_count or description.classes not in (None, class_count):
            raise self._misfit(f"they have scores of {class_count:,} classes")
        if activation is Activation.SOFTMAX and not has_background:
            raise self._misfit("the first score of a softmax must be the background's")
        parts = (
            HeadPart(
                candidates=head[ColumnRole.BOX].candidates,
                boxes=head[ColumnRole.BOX].locate(),
                scores=head[ColumnRole.SCORES].part(has_background, class_count).locate(),
                first_column=head[ColumnRole.BOX].first,
            )
            for head in heads
        )
        raw_heads = RawHeads(
            kind=HeadKind.SSD,
            parts=tuple(parts),
            activation=activation,
            packed_anchors=description.packed_anchors,
            variances=description.variances,
            y_first=description.order == "yxhw",
        )
        return self._make_layout(raw_heads, class_count, has_background=has_background)

    def _view(self, number: int, candidates: int) -> _View | None:
        """Return an output as a list of so many `candidates`, if its shape allows that."""
        shape = [size for size in self._outputs[number].shape if size != 1]
        width = prod(shape) // candidates
        if shape in ([candidates], [candidates, width]):
            return _View(number, width, candidates, width, 1)
        return (
            _View(number, width, candidates, 1, candidates)
            if shape == [width, candidates]
            else None
        )

    def _find_head(self, candidates: int) -> _Head:
        """Return the head of a model that has joined the candidates of all its grids."""
        numbers = range(len(self._outputs))
        box_views, score_views = (
            [
                view
                for number in named_outputs or numbers
                if (view := self._view(number, candidates))
            ]
            for named_outputs in (self._box_outputs, self._score_outputs)
        )
        if len(box_views) == 1 and box_views == score_views:
            if not self._count_stated_classes():
                raise _OpenQuestion(_ASK_FOR_CLASSES)
            if box_views[0].count > self._count_other_columns(COORDINATES):
                return self._split(box_views[0], COORDINATES)
        class_count = self._count_stated_classes()
        heads = [
            {ColumnRole.BOX: boxes, ColumnRole.SCORES: scores}
            for boxes in box_views
            if boxes.count == COORDINATES and not self._is_activated(boxes)
            for scores in score_views
            if scores != boxes
        ]
        if not heads:
            raise self._misfit(
                f"no two have four offsets and the scores for {candidates:,} anchors. If each grid "
                "has outputs of its own, list them in order as box_outputs and score_outputs"
            )
        if len(heads) > 1 and class_count:  # the names may count the background too
            counts = (class_count, class_count + 1, len(self._names) - 1)
            heads = [head for head in heads if head[ColumnRole.SCORES].count in counts]
        if len(heads) != 1:
            raise _OpenQuestion(_ASK_FOR_OUTPUTS)
        return heads[0]

    def _join_outputs(self) -> list[_Head]:
        """Return the heads of outputs that the description lists, with their channels last."""
        if len(self._score_outputs) != len(self._box_outputs):
            raise self._misfit("box_outputs and score_outputs are not equally many")
        heads = []
        for box_output, score_output in zip(self._box_outputs, self._score_outputs, strict=True):
            boxes = self._outputs[box_output]
            scores = self._outputs[score_output]
            candidates = max(boxes.size // COORDINATES, 1)
            width, rest = divmod(scores.size, candidates)
            is_alike = boxes.shape[:-1] == scores.shape[:-1] and boxes.size and scores.size
            if rest or not is_alike or boxes.shape[-1] % COORDINATES:
                names = f"{boxes.name[:60]!r} and {scores.name[:60]!r}"
                raise self._misfit(f"{names} have no offsets and scores in their last axis")
            box_view = _View(box_output, COORDINATES, candidates, COORDINATES, 1)
            score_view = _View(score_output, width, candidates, width, 1)
            heads.append({ColumnRole.BOX: box_view, ColumnRole.SCORES: score_view})
        if len({head[ColumnRole.SCORES].count for head in heads}) > 1:
            raise self._misfit("the score_outputs have different numbers of classes")
        # Only with as many scores as offsets do outputs with their channels first get this far.
        if heads[0][ColumnRole.SCORES].count == COORDINATES and self._has_channels_first():
            raise self._misfit("they have their channels first, and must have them last")
        return heads

    def _has_channels_first(self) -> bool:
        """Return whether the shapes of the listed boxes show that their channels come first."""
        shapes = [self._outputs[number].shape[1:] for number in self._box_outputs]
        if all(len(shape) == 2 for shape in shapes):
            return all(offsets == COORDINATES < length for offsets, length in shapes)
        return any(
            len(shape) == 3 and self._is_grid(*shape[1:]) and not self._is_grid(*shape[:2])
            for shape in shapes
        )

    def _is_grid(self, rows: int, columns: int) -> bool:
        """Return whether so many cells have the picture's proportions, to within one cell."""
        width, height = self._graph.image or (0, 0)
        return abs(rows * width - columns * height) < max(width, height)

    def _has_background(self, scores: _View, activation: Activation) -> bool:
        """Return whether the first of `scores` is the background's."""
        if self._description.background is not None:
            return self._description.background
        is_softmax = any(run.is_whole_softmax for run in self._list_runs(scores))
        if activation is Activation.SOFTMAX or is_softmax:
            return True
        is_named = len(self._names) == scores.count
        if scores.count == 1 or is_named or self._description.classes == scores.count:
            return is_named and begins_with_background(self._names)
        raise _OpenQuestion(
            "whether its first score is a class's: write background = true or false"
        )
