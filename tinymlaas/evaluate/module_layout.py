"""Decides whether a module gets a decoder of boxes, and with which layout.

The decoder is a C function that turns an object detector's outputs into boxes. A *layout* says
where in the outputs the coordinates and scores are. `box_layouts` guesses it, with a *doubt* for
whatever is uncertain. A doubt is *open* if the user can settle it with an option.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.codes import Code, Message
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.models.box_layout import BoxLayout, BoxUnit
from tinymlaas.contract.models.box_words import BoxOrder, StatedLayout
from tinymlaas.contract.models.classes import SELECTING_OPERATORS, TFLITE_DETECTION_OPERATOR
from tinymlaas.contract.models.detectors import (
    COORDINATES,
    OBJECT_MEANINGS,
    find_image_size,
    long_axes,
    looks_like_detector,
)
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.evaluate.box_layouts import (
    Doubt,
    LayoutClues,
    LayoutGuess,
    guess_box_layout,
    guess_grid_layout,
)
from tinymlaas.evaluate.meanings import Array, Context, infer_meanings

_MAX_OUTPUTS = 32  # later outputs are not searched for boxes
_MAX_SCORE_STEP = 0.5  # a larger one leaves at most two values from 0 to 1


class LayoutDecision(NamedTuple):
    """A module's `layout`, if it is certain, and the `note` that states it or says why not."""

    layout: BoxLayout | None = None
    note: Message | None = None


@dataclass(frozen=True)
class DetectorFacts:
    """What is known of a model that may be a detector, before it has been run.

    Attributes:
        summary: The model's summary, with its front end.
        class_count: The number of its class names.
        meanings: The meanings that the user has stated, by the output's name.
        words: Those of ``--box-layout``.
    """

    summary: ModelSummary
    class_count: int
    meanings: Mapping[str, Meaning]
    words: str | None

    @property
    def is_stated(self) -> bool:
        """Whether the user has said that the model is a detector."""
        return any(kind in OBJECT_MEANINGS for kind in self.meanings.values())

    @property
    def may_be_detector(self) -> bool:
        """Whether `decide` may find anything."""
        has_operator = self._uses(TFLITE_DETECTION_OPERATOR)
        return self.is_stated or has_operator or looks_like_detector(self.summary)

    def decide(self, outputs: Sequence[Array]) -> LayoutDecision:
        """Decide the layout, given the real values of all `outputs` for some samples."""
        names = [output.name for output in self.summary.outputs]
        if unknown_names := sorted(self.meanings.keys() - {*names, EVERY_OUTPUT}):
            reason = f"--meaning names {unknown_names[0][:60]!r}, but it has no such output"
            return LayoutDecision(note=Code.NO_BOXES(why=reason) if self.is_stated else None)
        clues = self._gather_clues()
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
                if guess.is_possible and self._is_evident(outputs[position], guess, clues)
            }
            raw_heads = {n: guess for n, guess in guesses.items() if guess.is_raw_head}
            guesses = evident_guesses or raw_heads
        if not guesses:
            return LayoutDecision()
        position, guess = self._choose_output(guesses)
        doubts = (*self._list_limits(guess.layout), *guess.doubts)
        if guess.layout is None or doubts:
            return LayoutDecision(note=_explain(names[position], doubts, clues.stated))
        layout = self._map_to_pixels(guess.layout)
        sentence = layout.describe(names)
        if guess.assumes_order:
            other_orders = (BoxOrder.CORNERS_Y_FIRST, BoxOrder.CENTRE_AND_SIZE)
            options = " or ".join(_write_option(clues.stated, order) for order in other_orders)
            sentence += f"; corners with x first are only the convention, which {options} changes"
        return LayoutDecision(layout, Code.BOX_LAYOUT(layout=sentence, unit=layout.unit))

    def _uses(self, *operators: str) -> bool:
        return any(use.name in operators for use in self.summary.operators)

    def _gather_clues(self) -> LayoutClues:
        outputs = dict(enumerate(self.summary.outputs))
        return LayoutClues(
            class_count=self.class_count,
            image=find_image_size(self.summary),
            stated=StatedLayout.parse(self.words),
            meanings={
                n: self.meanings[x.name] for n, x in outputs.items() if x.name in self.meanings
            },
            steps={n: x.quantization.scale for n, x in outputs.items() if x.quantization},
            selects=self._uses(*SELECTING_OPERATORS),
            has_detection_operator=self._uses(TFLITE_DETECTION_OPERATOR),
        )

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

    def _is_evident(self, values: Array, guess: LayoutGuess, clues: LayoutClues) -> bool:
        """Return whether an output shows by itself that it holds boxes."""
        layout = guess.layout
        if layout is None or len(long_axes(values.shape[1:])) != 2:
            return False
        if guess.follows_cells or (clues.selects and layout.class_numbers is not None):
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
            is_counted = number not in (layout.main_output, layout.scores.output)
            if not _is_real(spec) and not (is_counted and "int" in spec.dtype):
                reasons.append(f"the decoder reads float32 and quantised numbers, not {spec.dtype}")
        quantization = outputs[layout.scores.output].quantization
        if quantization and quantization.scale > _MAX_SCORE_STEP:
            reasons.append(
                f"its scores are quantised in steps of {quantization.scale:.3g}, too coarse for "
                "values from 0 to 1: export the model with coordinates from 0 to 1, or with the "
                "scores in an output of their own"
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


def _is_real(spec: TensorSpec) -> bool:
    """Return whether a tensor has real numbers: float32, or quantised to at most 16 bits."""
    if spec.quantization is None:
        return spec.dtype is DType.FLOAT32
    return spec.dtype.itemsize <= 2 and spec.quantization.scale > 0


def _write_option(stated_layout: StatedLayout, *words: str) -> str:
    """Return ``--box-layout`` with `words` after the stated ones, since it counts only once."""
    return f"--box-layout {','.join(filter(None, (stated_layout.text, *words)))}"


def _explain(output_name: str, doubts: Sequence[Doubt], stated_layout: StatedLayout) -> Message:
    """Return the note on an output that gets no decoder: the obstacle, or all open questions."""
    output = repr(output_name[:60])
    if obstacle := next((doubt for doubt in doubts if not doubt.is_open), None):
        return Code.NO_BOXES(why=f"output {output} cannot be decoded, since {obstacle.reason}")
    first_words = [doubt.words[0] for doubt in doubts if doubt.words]
    needs_list = len(first_words) > 1

    def advise(doubt: Doubt) -> str:
        if doubt.words and needs_list:
            return " or ".join(doubt.words)
        options = " or ".join(_write_option(stated_layout, word) for word in doubt.words)
        return f"give {options or doubt.option}"

    questions = ", and ".join(f"{doubt.reason} ({advise(doubt)})" for doubt in doubts)
    if needs_list:
        questions += f": give one word for each, as in {_write_option(stated_layout, *first_words)}"
    return Code.BOX_LAYOUT_OPEN(output=output, questions=questions)
