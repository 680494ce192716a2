"""Decides the layout of drawn detectors as a build does, and compares their boxes with the truth.

A detector may get no function if a note asks for an option. It may never get wrong boxes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

import numpy as np

from tests.fuzz.graphs.detector_ends import COLOURS, SIDE, Detector, draw_detector
from tests.fuzz.graphs.raw_detectors import RawDetector, draw_raw_detector
from tests.support.faults.planted_faults import without_sandbox
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.contract.models.classes import check_classes
from tinymlaas.contract.models.detectors import find_image_size
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.models.head_layouts import check_head_shapes
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.detector_boxes import describe_detector, list_real_outputs
from tinymlaas.workers.build.verification.reference_outputs import make_reference

RIGHT = "right boxes"
ASKED = "no function, and a question"
REFUSED = "names refused"
LED = "no function, and a note on the description"
MISFIT = "description refused"
WARNED = "further columns taken for classes, as the note says"
_MAX_PIXELS_OFF = 2.5


def find_wrong_box(detector: Detector, boxes: Sequence[DetectedBox], *, named: bool) -> str:
    """Return how `boxes` differ from the squares in the detector's picture, or nothing."""
    if len(boxes) != len(detector.squares):
        return f"{len(boxes)} boxes for {len(detector.squares)} objects"
    for number, square in enumerate(detector.squares):
        corners = np.add([square.left, square.top] * 2, [0, 0, SIDE, SIDE])
        errors = [abs([x.left, x.top, x.right, x.bottom] - corners).max() for x in boxes]
        box = boxes[np.argmin(errors)]
        has_class = box.name == COLOURS[square.colour] if named else box.class_id == square.colour
        has_row = detector.rows is None or box.row == detector.rows[number]
        if min(errors) > _MAX_PIXELS_OFF or not (has_class and has_row and 0.75 < box.score < 1.01):
            return f"{box!r} for {square}"
    return ""


def find_wrong_raw_box(detector: RawDetector, boxes: Sequence[DetectedBox]) -> str:
    """Return how `boxes` differ from the true ones of a detector with raw heads, or nothing."""
    if len(boxes) != len(detector.squares):
        return f"{len(boxes)} boxes for {len(detector.squares)} objects"
    for square, corners in zip(detector.squares, detector.corners, strict=True):
        errors = [abs([x.left, x.top, x.right, x.bottom] - corners).max() for x in boxes]
        box = boxes[np.argmin(errors)]
        has_class = (box.name or COLOURS[box.class_id]) == COLOURS[square.colour]
        if min(errors) > detector.max_pixels_off or not (has_class and 0.85 < box.score < 0.96):
            return f"{box!r} for {square} at {corners.round(2)}"
    return ""


class _Trial:
    """A detector with its reference's outputs, on which several command lines are tried."""

    def __init__(self, detector: Detector | RawDetector) -> None:
        self._detector = detector
        inspected = inspect(detector.file, "model")
        summary = inspected.summary
        self._files = ModelFiles(summary, inspected.model, detector.file)
        self._facts = describe_detector(self._files, (), {}, None)
        self._golden = make_reference(self._files).golden
        self._outputs = open_reference(inspected.model, summary.format).run([detector.picture])

    def run(self, names: Sequence[str], words: str | None = None) -> str:
        """Return `RIGHT`, `ASKED`, `REFUSED`, `WARNED`, or a fault."""
        summary = self._files.summary
        meanings = {EVERY_OUTPUT: Meaning.BOXES} if words else {}
        if words and self._detector.score_output is not None:
            meanings[summary.outputs[self._detector.score_output].name] = Meaning.SCORE
        if self._detector.is_grid:
            meanings = {EVERY_OUTPUT: Meaning.HEATMAP}
        facts = replace(self._facts, class_names=tuple(names), meanings=meanings, words=words)
        try:
            check_classes(names, summary, meanings)
            layout, note, _ = facts.decide(list_real_outputs(facts, self._golden))
        except UsageError:
            return REFUSED
        if layout is None:
            return ASKED if note and Code.BOX_LAYOUT_OPEN.matches(note) else f"no function: {note}"
        boxes = BoxDecoder(layout, summary.outputs, names).decode(self._outputs, BoxLimits())
        fault = find_wrong_box(self._detector, boxes, named=bool(names))
        if layout.scores.count > self._detector.class_count and "assumed to be classes" in note:
            return WARNED
        return f"{fault}, since {note}" if fault else RIGHT

    def describe(self, names: Sequence[str], keys: dict | None) -> str:
        """Return `RIGHT`, `LED`, `MISFIT`, or a fault, for a description with these `keys`."""
        summary = self._files.summary
        heads = keys and HeadDescription.model_validate(keys)
        facts = replace(self._facts, class_names=tuple(names), heads=heads)
        try:
            if heads:
                check_head_shapes(heads, summary.outputs, find_image_size(summary), names)
            else:
                check_classes(names, summary)
            layout, note, _ = facts.decide(list_real_outputs(facts, self._golden))
        except UsageError as error:
            return MISFIT if heads else f"names refused: {error}"
        if layout is None:
            is_led = f'kind = "{self._detector.keys["kind"]}"' in (note or "")
            return LED if is_led else f"no function: {note}"
        boxes = BoxDecoder(layout, summary.outputs, names).decode(self._outputs, BoxLimits())
        fault = find_wrong_raw_box(self._detector, boxes)
        return f"{fault}, since {note}" if fault else RIGHT


def judge_raw(detector: RawDetector) -> tuple[list[str], list[str]]:
    """Try raw heads with right and wrong descriptions. Return the allowed outcomes and faults."""
    names = COLOURS[: detector.class_count]
    keys = detector.keys
    command_lines = [
        (names, keys, {RIGHT}),
        (("__background__", *names), keys, {RIGHT}),
        ((), keys | {"classes": len(names)}, {RIGHT}),
        (names, None, {LED}),
        ((), None, {LED}),
        ((*names, *"uvwxyz"), keys, {MISFIT}),
        ((), keys, {RIGHT, MISFIT}),
        (names, {"kind": "yolov8"}, {RIGHT, MISFIT}),
    ]
    if "anchors" in keys:
        command_lines.append((names, keys | {"anchors": keys["anchors"][1:]}, {MISFIT}))
    for key in keys.keys() - {"kind", "anchors", "variances", "order"}:
        command_lines.append((names, {x: keys[x] for x in keys if x != key}, {RIGHT, MISFIT}))
    outcomes = []
    faults = []
    with without_sandbox():
        trial = _Trial(detector)
        for labels, stated_keys, expected in command_lines:
            if (outcome := trial.describe(labels, stated_keys)) in expected:
                outcomes.append(outcome)
            else:
                faults.append(f"with the names {labels} and {list(stated_keys or ())}: {outcome}")
    return outcomes, faults


def judge(detector: Detector) -> tuple[list[str], list[str]]:
    """Try a detector with several command lines. Return the allowed outcomes, and the faults."""
    names = COLOURS[: detector.class_count]
    allowed = {RIGHT} if detector.is_evident else {RIGHT, ASKED, REFUSED}
    command_lines = [
        (names, None, allowed),
        (("???", *names), None, allowed),
        (names, detector.words, {RIGHT}),
        (("__background__", *names), detector.words, {RIGHT}),
    ]
    without_names = {WARNED} if detector.needs_names else allowed - {REFUSED}
    command_lines.append(((), None, without_names))
    command_lines.append(((), detector.words.removesuffix(",extras"), {RIGHT, WARNED}))
    if len(names) > 1:  # one name must not pass for a detector of one class
        command_lines.append((names[:1], None, {ASKED, REFUSED}))
    if detector.is_evident:
        command_lines.append(((*names, "black", "white"), None, {REFUSED}))
    if detector.is_evident and len(names) > 2:
        command_lines.append((names[:-1], None, {REFUSED}))
    outcomes = []
    faults = []
    with without_sandbox():
        trial = _Trial(detector)
        for labels, words, expected in command_lines:
            if (outcome := trial.run(labels, words)) in expected:
                outcomes.append(outcome)
            else:
                faults.append(f"with the names {labels} and the words {words}: {outcome}")
    return outcomes, faults


def search(seeds: Iterable[int], *, raw: bool = False) -> tuple[Counter[str], list[str]]:
    """Return how often each allowed outcome occurs for these `seeds`, and a line for each fault.

    With `raw`, the detectors end in raw heads.
    """
    counts: Counter[str] = Counter()
    lines = []
    for seed in seeds:
        detector = draw_raw_detector(seed) if raw else draw_detector(seed)
        outcomes, faults = judge_raw(detector) if raw else judge(detector)
        counts.update(outcomes)
        lines += [f"detector {seed} ({detector.description}) {fault}" for fault in faults]
    return counts, lines


def report(seeds: Sequence[int]) -> bool:
    """Print the faults and the counts for these `seeds`; return whether there is a fault."""
    counts, faults = search(seeds)
    raw_counts, raw_faults = search(seeds, raw=True)
    counts += raw_counts
    faults += raw_faults
    for line in (*faults, *(f"{count:6,}  detectors: {kind}" for kind, count in counts.items())):
        print(line)
    return bool(faults)
