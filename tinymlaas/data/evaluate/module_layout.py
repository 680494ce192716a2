"""Decides whether a module gets a decoder of boxes, and with which layout.

The decoder is a C function that turns an object detector's outputs into boxes. A *layout* says
where in the outputs the coordinates and scores are. `box_layouts` finds it, with a *doubt* for
whatever is uncertain. A doubt is *open* if the user can settle it with an option.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.codes import Code, Message
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.models.box_layout import PERCENT, BoxLayout, BoxUnit
from tinymlaas.contract.models.box_words import BoxOrder, ExtraColumns, StatedLayout
from tinymlaas.contract.models.classes import TFLITE_DETECTION_OPERATOR, check_names_match_scores
from tinymlaas.contract.models.detectors import (
    COORDINATES,
    OBJECT_MEANINGS,
    find_image_size,
    has_plain_rows,
    list_grid_strides,
    long_axes,
    looks_like_detector,
    may_have_raw_heads,
)
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning
from tinymlaas.contract.models.graph_facts import ColumnKind, GraphFacts
from tinymlaas.contract.models.head_description import Activation, HeadDescription
from tinymlaas.contract.models.head_layouts import fit_heads
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.evaluate import raw_heads
from tinymlaas.data.evaluate.box_clues import Doubt, LayoutClues
from tinymlaas.data.evaluate.box_layouts import (
    LayoutGuess,
    guess_box_layout,
    guess_grid_layout,
    read_coordinates,
)
from tinymlaas.data.evaluate.meanings import Array, Context, infer_meanings

_MAX_OUTPUTS = 32  # later outputs are not searched for boxes
_MAX_SCORE_STEP = 0.5  # a larger one leaves at most two values from 0 to 1
# Above these steps of a score, and of a coordinate as a share of the input, the user is warned.
_COARSE_SCORE_STEP = 0.05
_COARSE_BOX_STEP = 1 / 32
_FINER_STEPS = (
    "export the model with coordinates from 0 to 1, and with masks, key points or scores in an "
    "output of their own"
)
_SCORE_FIELDS = ("scores", "objectness", "class_numbers", "first_class", "in_percent")


class LayoutDecision(NamedTuple):
    """A module's `layout`, if it is certain, and the `note` that states it or says why not.

    The `warning` is about a layout's quantisation.
    """

    layout: BoxLayout | None = None
    note: Message | None = None
    warning: Message | None = None


def may_be_detector(summary: ModelSummary, meanings: Mapping[str, Meaning]) -> bool:
    """Return whether the stated `meanings` or the model's shapes suggest that it finds objects."""
    return (
        any(meaning in OBJECT_MEANINGS for meaning in meanings.values())
        or any(use.name == TFLITE_DETECTION_OPERATOR for use in summary.operators)
        or looks_like_detector(summary)
        or bool(list_grid_strides(summary))
    )


@dataclass(frozen=True)
class DetectorFacts:
    """What is known of a model that may be a detector, before it has been run.

    Attributes:
        summary: The model's summary, with its front end.
        graph: What its file says.
        class_names: The names of its classes, if it has any.
        meanings: The meanings that the user has stated, by the output's name.
        words: Those of ``--box-layout``.
        heads: The description of ``--heads``.
    """

    summary: ModelSummary
    graph: GraphFacts
    class_names: tuple[str, ...]
    meanings: Mapping[str, Meaning]
    words: str | None
    heads: HeadDescription | None = None

    @property
    def is_stated(self) -> bool:
        """Whether the user has said that the model is a detector."""
        return bool(self.heads) or any(kind in OBJECT_MEANINGS for kind in self.meanings.values())

    def decide(self, outputs: Sequence[Array]) -> LayoutDecision:
        """Decide the layout, given the real values of all `outputs` for some samples.

        Raises:
            UsageError: the class names are not as many as the model's classes, or the description
                of its heads does not fit.
        """
        if self.heads is not None:
            return self._follow_description(self.heads, outputs)
        names = [output.name for output in self.summary.outputs]
        if unknown_names := sorted(self.meanings.keys() - {*names, EVERY_OUTPUT}):
            reason = (
                f"--meaning names {unknown_names[0][:60]!r}, but it has no such output. Correct "
                "that name"
            )
            return LayoutDecision(note=Code.NO_BOXES(why=reason) if self.is_stated else None)
        clues = self._gather_clues()
        choice = self._guess(outputs, clues)
        # The scores of one stride alone may look like rows of boxes.
        is_unread = choice is None or self._has_lists_by_stride()
        if is_unread and self._has_raw_heads() and not self.meanings:
            reason = f"the model does not decode its boxes. {self._advise_description()}"
            return LayoutDecision(note=Code.NO_BOXES(why=reason))
        if choice is None:
            self._check_names_of_other_model()
            return LayoutDecision(note=self._describe_other_model())
        position, guess = choice
        doubts = (*self._list_limits(guess.layout), *guess.doubts)
        # A doubt about the axis or the output comes first, and makes the rest uncertain.
        is_raw = guess.may_need_anchors or (guess.layout is None and self._has_raw_heads())
        if guess.is_possible and guess.doubts and guess.doubts[0].refuses_names and not is_raw:
            raise UsageError(guess.doubts[0].reason)
        if guess.layout is None or doubts:
            advice = f". {self._advise_description()}" if is_raw else ""
            return LayoutDecision(note=_explain(names[position], doubts, clues.stated, advice))
        layout = self._map_to_pixels(guess.layout)
        sentence = self._describe(layout)
        if _assumes_class_count(layout, clues):
            sentence += (
                f". All {layout.scores.count:,} are assumed to be classes. If the last are not, "
                f"give --labels and {_write_option(clues.stated, ExtraColumns.EXTRAS)}"
            )
        if guess.coordinates is not None and guess.coordinates.assumes_order:
            other_orders = (BoxOrder.CORNERS_Y_FIRST, BoxOrder.CENTRE_AND_SIZE)
            options = " or ".join(_write_option(clues.stated, order) for order in other_orders)
            sentence += f". Corners with x first are only the convention, which {options} changes"
        steps = " and ".join(self._list_coarse_steps(layout, clues))
        warning = Code.COARSE_BOXES(steps=steps, advice=_FINER_STEPS) if steps else None
        return LayoutDecision(layout, Code.BOX_LAYOUT(layout=sentence, unit=layout.unit), warning)

    def _describe(self, layout: BoxLayout) -> str:
        sentence = layout.describe([output.name for output in self.summary.outputs])
        if layout.first_class:
            sentence += (
                f". The first name, {self.class_names[0][:60]!r}, stands for the background, so "
                "the classes of its boxes count from 1"
            )
        return sentence

    def _follow_description(
        self, description: HeadDescription, outputs: Sequence[Array]
    ) -> LayoutDecision:
        """Return the layout of the described heads. Raises UsageError if they do not fit."""
        layout = fit_heads(description, self.summary.outputs, self.graph, self.class_names)
        specs = [self.summary.outputs[number] for number in layout.outputs]
        step = max((spec.quantization.scale for spec in specs if spec.quantization), default=0)
        limits = (doubt.reason for doubt in self._list_limits(layout))
        if reason := next(limits, "") or raw_heads.find_contradiction(outputs, layout, step):
            raise UsageError(
                f"--heads does not fit the model, since {reason}. Correct the description of the "
                "heads"
            )
        layout = self._map_to_pixels(layout)
        return LayoutDecision(
            layout, Code.BOX_LAYOUT(layout=self._describe(layout), unit=layout.unit)
        )

    def find_contradiction(self, layout: BoxLayout, outputs: Sequence[Array]) -> str:
        """Return why the scores or classes cannot be where a recorded `layout` has them, or ""."""
        if self.heads is None:
            return self._compare_with_guess(layout, outputs)
        try:
            new_layout = fit_heads(self.heads, self.summary.outputs, self.graph, self.class_names)
        except UsageError as error:
            return str(error)
        is_same = (new_layout.heads, new_layout.first_class) == (layout.heads, layout.first_class)
        return "" if is_same else self._describe(new_layout)

    def _compare_with_guess(self, layout: BoxLayout, outputs: Sequence[Array]) -> str:
        if (choice := self._guess(outputs, self._gather_clues())) is None:
            return ""
        _, guess = choice
        coordinate_doubts = guess.coordinates.doubts if guess.coordinates else ()
        doubts = [doubt for doubt in guess.doubts if doubt not in coordinate_doubts]
        if guess.layout is None or doubts:
            return next((x.reason for x in doubts if not (x.words or x.option)), "")
        if all(getattr(guess.layout, name) == getattr(layout, name) for name in _SCORE_FIELDS):
            return ""
        if guess.layout.first_class > layout.first_class:
            return f"the first class name, {self.class_names[0][:60]!r}, stands for the background"
        if guess.layout.first_class < layout.first_class:
            return "the class names do not begin with one for the background"
        return guess.layout.describe([output.name for output in self.summary.outputs])

    def follow_coordinates(self, layout: BoxLayout, outputs: Sequence[Array]) -> BoxLayout:
        """Return `layout` with the order and the unit that `outputs` clearly have."""
        if layout.coordinates is None:
            return layout
        coordinates = read_coordinates(outputs, layout, self._gather_clues())
        fields = {"order": coordinates.order, "in_shares": coordinates.in_shares}
        return layout if coordinates.doubts else layout.model_copy(update=fields)

    def _guess(
        self, outputs: Sequence[Array], clues: LayoutClues
    ) -> tuple[int, LayoutGuess] | None:
        """Return the number of the output that has the objects and its guess, if there is one."""
        guesses = {
            position: (guess_grid_layout if meaning is Meaning.HEATMAP else guess_box_layout)(
                outputs, position, clues
            )
            for position, meaning in self._list_object_outputs().items()
        }
        if not self.is_stated:
            # Nobody has said that this is a detector, so its outputs must show it. A raw head has a
            # detector's shapes, but its boxes may still be offsets from anchors.
            evident_guesses = {
                position: guess
                for position, guess in guesses.items()
                if guess.is_possible and self._is_evident(outputs[position], guess)
            }
            unreadable_guesses = {
                position: guess
                for position, guess in guesses.items()
                if guess.is_raw_head or self._is_evident(outputs[position], guess)
            }
            guesses = evident_guesses or unreadable_guesses
        return self._choose_output(guesses) if guesses else None

    def _check_names_of_other_model(self) -> None:
        """Check the class names that the scheduler has let pass, in case they were a detector's."""
        is_plain = has_plain_rows(len(self.class_names), self.summary)
        has_shapes = looks_like_detector(self.summary) or may_have_raw_heads(self.summary)
        if has_shapes and not (self.graph.selects or is_plain):
            check_names_match_scores(self.class_names, self.summary.outputs)

    def _describe_other_model(self) -> Message | None:
        """Return a note for a model that gives no boxes, but may be FOMO."""
        if self.meanings or not self.graph.outputs:
            return None
        strides = list_grid_strides(self.summary)
        kinds = {run.kind for axes in self.graph.outputs for runs in axes.values() for run in runs}
        if len(strides) == len(self.summary.outputs) == 1 and all(kind.is_score for kind in kinds):
            advice = "if its output is a grid of objects, as in FOMO, give --meaning heatmap"
            return Code.NO_BOXES(why=advice)
        return None

    def _has_raw_heads(self) -> bool:
        """Return whether the outputs have the shapes and the last operators of raw heads."""
        kinds = {run.kind for axes in self.graph.outputs for runs in axes.values() for run in runs}
        has_scores = len(self.summary.outputs) > 1 and any(kind.is_score for kind in kinds)
        is_possible = may_have_raw_heads(self.summary) and not self.graph.selects
        return is_possible and (ColumnKind.LINEAR in kinds or has_scores or not kinds)

    def _has_lists_by_stride(self) -> bool:
        """Return whether there are several pairs of equally long lists, as for several strides."""
        shapes = (long_axes(output.shape) for output in self.summary.outputs)
        lengths = Counter(max(shape) for shape in shapes if len(shape) == 2)
        return sum(count > 1 for count in lengths.values()) > 1

    def _advise_description(self) -> str:
        """Return the advice on ``--heads``, with the kinds that suit the shapes."""
        shapes = [long_axes(output.shape) for output in self.summary.outputs]
        lengths = [max(shape) for shape in shapes if len(shape) == 2]
        has_offsets = any(len(shape) == 2 and COORDINATES in shape for shape in shapes)
        has_cells = any(map(self._gather_clues().count_anchors, lengths))
        kinds = []
        if has_cells or not has_offsets or len(set(lengths)) > 1:
            kinds += ["yolov8", "yolov5"]
        if has_offsets or not (has_cells or list_grid_strides(self.summary)):
            kinds.append("ssd")
        kind_lines = " or ".join(f'kind = "{kind}"' for kind in kinds)
        return (
            "If the outputs are a detector's raw heads, give --heads a TOML file with "
            f"{kind_lines}. See docs/models/cameras.md#raw-heads"
        )

    def _gather_clues(self) -> LayoutClues:
        outputs = dict(enumerate(self.summary.outputs))
        return LayoutClues(
            class_names=self.class_names,
            graph=self.graph,
            stated=StatedLayout.parse(self.words),
            meanings={
                n: self.meanings[x.name] for n, x in outputs.items() if x.name in self.meanings
            },
            steps={n: x.quantization.scale for n, x in outputs.items() if x.quantization},
        )

    def _list_coarse_steps(self, layout: BoxLayout, clues: LayoutClues) -> Iterator[str]:
        """Yield a phrase for the coordinates and for the scores, if their steps are too coarse."""
        if layout.coordinates is not None:
            side = 1 if layout.in_shares else min(self.graph.image or (np.inf,))
            if (share := clues.find_step(layout.coordinates) / side) > _COARSE_BOX_STEP:
                yield f"its coordinates in steps of {share:.0%} of the input's side"
        if (step := clues.find_step(layout.scores) * _score_factor(layout)) > _COARSE_SCORE_STEP:
            yield f"its scores in steps of {step:.2g}"

    def _list_object_outputs(self) -> dict[int, Meaning]:
        """Return the outputs that are said to hold objects, or else those with no other meaning."""
        stated_meanings = {
            position: self.meanings.get(output.name, self.meanings.get(EVERY_OUTPUT))
            for position, output in enumerate(self.summary.outputs[:_MAX_OUTPUTS])
            if output.size
        }
        of_objects = {
            n: kind for n, kind in stated_meanings.items() if kind and kind in OBJECT_MEANINGS
        }
        return of_objects or {
            n: Meaning.BOXES for n, kind in stated_meanings.items() if kind is None
        }

    def _is_evident(self, values: Array, guess: LayoutGuess) -> bool:
        """Return whether an output shows by itself that it holds boxes."""
        layout = guess.layout
        if layout is None or len(long_axes(values.shape[1:])) != 2:
            return False
        if guess.follows_cells or (self.graph.selects and layout.class_numbers is not None):
            return True
        (inferred,) = infer_meanings([values.astype(np.float32)], Context([""]))
        return inferred.meaning is Meaning.BOXES

    def _choose_output(self, guesses: Mapping[int, LayoutGuess]) -> tuple[int, LayoutGuess]:
        """Return the likeliest of the outputs that may hold the boxes, with its guess."""

        def evidence(position: int) -> tuple[bool, ...]:
            """Return the signs that this output has the boxes, the strongest first."""
            # A bare output has only the four coordinates; its partner has the scores.
            guess = guesses[position]
            is_bare = COORDINATES in self.summary.outputs[position].shape
            has_partner = guess.layout is not None and len(guess.layout.outputs) > 1
            return (
                guess.layout is not None,
                is_bare and has_partner,
                guess.is_possible,
                guess.follows_cells,
                not guess.doubts,
            )

        best, *runners_up = sorted(guesses, key=evidence, reverse=True)
        guess = guesses[best]
        if runners_up and guess.is_possible and evidence(runners_up[0]) == evidence(best):
            is_grid = guess.layout is not None and guess.layout.grid is not None
            option = f"--meaning OUTPUT={Meaning.HEATMAP if is_grid else Meaning.BOXES}"
            doubt = Doubt("which of several outputs has the objects", option=option)
            guess = guess._replace(doubts=(doubt,))
        return best, guess

    def _list_limits(self, layout: BoxLayout | None) -> list[Doubt]:
        """Return the reasons why the C function cannot read outputs with this `layout`."""
        if layout is None:
            return []
        outputs = self.summary.outputs
        reasons = []
        shapes = [tensor.shape for tensor in (outputs[layout.main_output], *self.summary.inputs)]
        if all(len(shape) > 2 and shape[0] == shapes[0][0] > 1 for shape in shapes):
            reasons.append("it is a batch of several pictures: fix that size at 1 with --shape")
        for number in layout.outputs:
            spec = outputs[number]
            # Any further output has class numbers or a count of boxes, and so may be of integers.
            is_counted = not (layout.heads or number in (layout.main_output, layout.scores.output))
            if not _is_real(spec) and not (is_counted and "int" in spec.dtype):
                reasons.append(f"the decoder reads float32 and quantised numbers, not {spec.dtype}")
        quantization = outputs[layout.scores.output].quantization
        step = quantization.scale * _score_factor(layout) if quantization else 0
        has_logits = layout.heads is not None and layout.heads.activation is not Activation.NONE
        if step > _MAX_SCORE_STEP and not has_logits:
            reasons.append(
                f"its scores are quantised in steps of {step:.3g}, too coarse for values from 0 to "
                "1. Export the model with coordinates from 0 to 1, or with the scores in an output "
                "of their own. If they run to 100, give --box-layout percent"
            )
        return [Doubt(reason) for reason in reasons]

    def _map_to_pixels(self, layout: BoxLayout) -> BoxLayout:
        """Return `layout` with the mapping to the pixels of the frame, or else of the input."""
        image = find_image_size(self.summary)
        scale = np.ones(2)
        offset = np.zeros(2)
        if image is None:
            is_pixels = layout.grid is None and not layout.in_shares
            return layout.model_copy(update={"unit": BoxUnit.INPUT_PIXELS} if is_pixels else {})
        if layout.grid is not None:
            scale = np.divide(image, layout.grid[::-1])
        elif layout.in_shares:
            scale = np.array(image, float)
        unit = BoxUnit.INPUT_PIXELS
        if isinstance(self.summary.front_end, ImageFrontEnd):  # as NAME_FRAME_X and NAME_FRAME_Y
            unit = BoxUnit.FRAME_PIXELS
            # Along each axis, `read` pixels of the camera's frame, from `first` on, are resized to
            # `filled` pixels of the input, which follow a `border`. Reversing puts x first.
            for axis, span in enumerate(reversed(self.summary.front_end.features.spans)):
                zoom = span.read / span.filled
                scale[axis] *= zoom
                offset[axis] = span.first - span.border * zoom
        mapping = {"scale": tuple(scale.tolist()), "offset": tuple(offset.tolist()), "unit": unit}
        return layout.model_copy(update=mapping)


def _assumes_class_count(layout: BoxLayout, clues: LayoutClues) -> bool:
    """Return whether no fact says that the last scores of `layout` are still those of classes."""
    if clues.class_names or clues.graph.class_count or layout.grid or layout.scores.count == 1:
        return False
    first_run, *later_runs = clues.list_runs(layout.scores)
    return bool(later_runs) or first_run.shares_box_layer or not first_run.kind.is_score


def _score_factor(layout: BoxLayout) -> float:
    return PERCENT if layout.in_percent else 1


def _is_real(spec: TensorSpec) -> bool:
    """Return whether a tensor has real numbers: float32, or quantised to at most 16 bits."""
    if spec.quantization is None:
        return spec.dtype is DType.FLOAT32
    return spec.dtype.itemsize <= 2 and spec.quantization.scale > 0


def _write_option(stated_layout: StatedLayout, *words: str) -> str:
    """Return ``--box-layout`` with `words` after the stated ones, since it counts only once."""
    return f"--box-layout {','.join(filter(None, (stated_layout.text, *words)))}"


def _explain(
    output_name: str, doubts: Sequence[Doubt], stated_layout: StatedLayout, last_advice: str
) -> Message:
    """Return the note on an output that gets no decoder: the obstacle, or all open questions."""
    output = repr(output_name[:60])
    if obstacle := next((doubt for doubt in doubts if not doubt.is_open), None):
        return Code.NO_BOXES(
            why=f"output {output} cannot be decoded, since {obstacle.reason}{last_advice}"
        )
    doubts = [doubt for doubt in doubts if not doubt.refuses_names]
    first_words = [doubt.words[0] for doubt in doubts if doubt.words]
    needs_list = len(first_words) > 1

    def ask(doubt: Doubt) -> str:
        if doubt.words and needs_list:
            return f"{doubt.reason} ({' or '.join(doubt.words)})"
        options = (doubt.option, *(_write_option(stated_layout, word) for word in doubt.words))
        return f"{doubt.reason}. To settle that, give {' or '.join(filter(None, options))}"

    questions = ". Nor does it show ".join(map(ask, doubts))
    if needs_list:
        questions += f". Give one word for each, as in {_write_option(stated_layout, *first_words)}"
    return Code.BOX_LAYOUT_OPEN(output=output, questions=questions + last_advice)
