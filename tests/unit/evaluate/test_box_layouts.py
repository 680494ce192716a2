"""The layout of a detector is found from its outputs, or a note says what is open."""

import numpy as np
import pytest

from tests.support.detectors import (
    EXPORTS,
    SAMPLES,
    DetectorOutputs,
    empty_boxes,
    low_scores,
    make_export,
    to_corners,
    to_shares,
)
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.box_words import parse_box_layout
from tinymlaas.contract.models.detectors import looks_like_detector
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.evaluate.box_scenes import make_scene

BOXES = {"*": Meaning.BOXES}
SENTENCES = {
    "yolov5": "each with a centre and a size in shares of 1, an objectness, and scores of 3",
    "yolov8": "126 boxes, each with a centre and a size in shares of 1, and scores of 3 classes",
    "numbered": "each with corners (x first) in shares of 1, one score, and a class number",
    "separate": "a centre and a size in pixels, and scores of 3 classes in output 'y0'",
    "ssd": "corners (y first) in shares of 1, and scores of 3 classes after the background's in",
    "with labels": "one score in output 'y2', and a class number in output 'y1'",
    "detection operator": "in shares of 1, one score in output 'y0', and a class number in",
    "fomo": "a grid of 12×8 cells with scores of 3 classes after the background's",
}  # fmt: skip


@pytest.fixture
def random():
    return np.random.default_rng(3)


@pytest.mark.parametrize("kind", EXPORTS)
def test_usual_exports_are_recognised_in_every_type_and_order_of_axes(kind):
    export = make_export(kind)
    for variant in (export, export.transposed()):
        for dtype in ("float32", "int8", "uint8"):
            for names in (0, 3):
                layout, note = variant.decide(dtype, names)
                assert layout is not None, note
                assert SENTENCES[kind] in note


def test_boxes_are_suppressed_within_their_class_and_given_in_pixels():
    export = make_export("yolov5")
    rows = np.zeros((378, 8), np.float32)
    rows[7] = [0.5, 0.5, 0.25, 0.5, 0.5, 0, 1, 0]
    rows[3] = [0.5, 0.5, 0.25, 0.4, 0.5, 0, 0.75, 0]  # the same object
    rows[9] = [0.5, 0.5, 0.25, 0.5, 0.75, 0, 0, 1]  # another class in its place
    rows[11] = [0.1, 0.1, 0.1, 0.1, 0.125, 1, 0, 0]  # too low an objectness
    decoder = BoxDecoder(export.decide().layout, export.specs(), "abc")
    boxes = [tuple(box.model_dump().values()) for box in decoder.decode([rows], BoxLimits())]
    assert boxes == [(36, 16, 60, 48, 0.75, 2, "c"), (36, 16, 60, 48, 0.5, 1, "b")]


@pytest.mark.parametrize(("names", "class_id"), [(0, 1), (3, 1), (4, 2)])
def test_a_saturated_blob_gives_its_middle_cell_with_the_number_of_its_name(names, class_id):
    export = make_export("fomo")
    grid = np.full((8, 12, 4), -128, np.int8)
    grid[2:5, 6:9, 2] = 127
    decoder = BoxDecoder(export.decide("int8", names).layout, export.specs("int8"))
    (box,) = decoder.decode([grid], BoxLimits())
    assert (box.left, box.top, box.right, box.bottom, box.class_id) == (56, 24, 64, 32, class_id)


def test_offsets_from_anchors_get_no_decoder(random):
    offsets = random.normal(0, 1, (SAMPLES, 126, 4))
    separate = DetectorOutputs([offsets, low_scores(random, offsets, 3)])
    raw_head = DetectorOutputs([random.normal(0, 2, (SAMPLES, 8, 12, 24))])
    for export in (separate, raw_head):
        layout, note = export.decide(meanings=BOXES)
        assert layout is None
        assert Code.NO_BOXES.matches(note)
        assert "still need anchors" in note


def open_exports(random):
    boxes = empty_boxes(random)
    unsure_scores = random.uniform(0.3, 0.7, (SAMPLES, 126, 4))
    shuffled = to_corners(boxes)[:, random.permutation(126)]
    unplaced = random.uniform(0.3, 0.7, boxes.shape)
    return {
        "objectness": DetectorOutputs([np.dstack([boxes, unsure_scores])]),
        "yxyx": DetectorOutputs([shuffled, low_scores(random, boxes, 3)]),
        "decoded": DetectorOutputs([np.dstack([unplaced, low_scores(random, boxes, 3)])]),
        "pixels": DetectorOutputs([np.dstack([boxes / 8, low_scores(random, boxes, 3)])]),
    }


@pytest.mark.parametrize("word", ["objectness", "yxyx", "decoded", "pixels"])
def test_what_is_open_is_not_guessed_and_the_option_in_the_note_settles_it(word, random):
    export = open_exports(random)[word]
    layout, note = export.decide(meanings=BOXES)
    assert layout is None
    assert Code.BOX_LAYOUT_OPEN.matches(note)
    assert f"--box-layout {word}" in note
    assert export.decide(words=word, meanings=BOXES).layout is not None


def test_the_advice_on_several_questions_works_as_printed(random):
    export = DetectorOutputs(
        [np.dstack([empty_boxes(random) / 8, random.uniform(0.3, 0.7, (SAMPLES, 126, 4))])]
    )
    note = export.decide(meanings=BOXES).note
    assert "(classes or objectness)" in note
    assert note.endswith("as in --box-layout classes,pixels")
    assert export.decide(words="classes,pixels", meanings=BOXES).layout is not None
    second_note = export.decide(words="objectness", meanings=BOXES).note
    assert "give --box-layout objectness,pixels or" in second_note


@pytest.mark.parametrize(("kind", "word"), [("yolov8", "objectness"), ("separate", "background")])
def test_one_name_too_few_does_not_take_the_first_class_away(kind, word):
    export = make_export(kind)
    layout, note = export.decide(names=2)
    assert layout is None
    assert "a class name is missing" in note
    assert f"--box-layout {word}" in note
    assert export.decide(names=2, words=word).layout.scores.count == 2


def test_the_note_says_which_order_is_only_a_convention():
    export = make_export("numbered")
    assert "--box-layout yxyx or --box-layout xywh changes" in export.decide().note
    assert "--box-layout" not in export.decide(words="xyxy").note
    assert "--box-layout" not in make_export("ssd").decide().note


@pytest.mark.parametrize("words", [None, "xywh", "xyxy", "yolov8"])
@pytest.mark.parametrize("meanings", [{}, BOXES])
def test_anchors_are_noticed_whatever_is_stated(words, meanings, random):
    offsets = random.normal(0, 1, (SAMPLES, 100, 4))
    distances = random.uniform(0, 8, (SAMPLES, 126, 4))
    ssd = DetectorOutputs([offsets, low_scores(random, offsets, 3)])
    yolo = DetectorOutputs([np.dstack([distances, low_scores(random, distances, 3)])])
    for export in (ssd,) if words == "xyxy" else (ssd, yolo):
        layout, note = export.decide(words=words, meanings=meanings)
        assert layout is None
        assert "anchors" in note


def test_a_wrong_order_is_not_blamed_on_anchors():
    note = make_export("yolov8").decide(words="xyxy", meanings=BOXES).note
    assert "write xywh in place of xyxy" in note


def test_scores_in_the_steps_of_pixels_get_no_decoder(random):
    boxes = 4 * empty_boxes(random)
    export = DetectorOutputs([np.dstack([boxes, low_scores(random, boxes, 3)])])
    assert export.decide().layout is not None
    layout, note = export.decide("int8")
    assert layout is None
    assert "too coarse" in note


def test_class_names_settle_the_objectness_unless_their_count_is_wrong(random):
    export = open_exports(random)["objectness"]
    assert export.decide(names=3).layout.objectness is not None
    assert export.decide(names=4).layout.objectness is None
    assert "there are 2 class names" in export.decide(names=2, meanings=BOXES).note


@pytest.mark.parametrize("dtype", ["float32", "int8"])
def test_too_many_names_do_not_turn_a_second_score_into_a_class_number(dtype, random):
    boxes = to_shares(empty_boxes(random))
    for last_score in (0, 0.99):  # of a second class, or of the only one behind an objectness
        scores = low_scores(random, boxes, 2) + np.array([0, last_score])
        export = DetectorOutputs([np.dstack([boxes, scores])])
        layout, note = export.decide(dtype, names=80)
        assert layout is None
        assert "80 class names" in note
        assert export.decide(dtype, names=80, words="numbered").layout.class_numbers is not None


def test_one_name_too_many_does_not_turn_an_objectness_into_a_class():
    export = make_export("yolov5")
    layout, note = export.decide(names=4)
    assert layout is None
    assert Code.BOX_LAYOUT_OPEN.matches(note)
    assert "there are 4 class names" in export.decide(names=4, words="yolov5", meanings=BOXES).note


def test_an_objectness_and_a_single_class_are_no_softmax(random):
    boxes = to_shares(empty_boxes(random, per_cell=3))
    person = DetectorOutputs(
        [np.dstack([boxes, low_scores(random, boxes, 2) + np.array([0, 0.99])])]
    )
    for dtype in ("float32", "uint8"):
        assert "an objectness, and one score" in person.decide(dtype).note


def test_many_low_scores_that_add_up_to_much_show_no_objectness(random):
    noisy = DetectorOutputs(
        [np.dstack([empty_boxes(random), random.uniform(0, 0.08, (SAMPLES, 126, 20))])]
    )
    assert "and scores of 20 classes" in noisy.decide().note


def test_any_outputs_give_a_note_or_a_layout_that_can_be_decoded(random):
    fills = (np.zeros, np.ones, random.random, lambda shape: np.full(shape, np.nan))
    fills += (
        lambda shape: random.normal(30, 20, shape),
        lambda shape: random.integers(3, size=shape),
    )
    words = (None, None, "xyxy,shares", "yolov5", "numbered", "background,channels-first")
    decoded = 0
    for _ in range(400):
        shapes = [random.choice([1, 2, 4, 4, 6, 20, 20], random.integers(4)) for _ in range(3)]
        outputs = [random.choice(fills)((SAMPLES, *shape)) for shape in shapes]
        export = DetectorOutputs(outputs[: random.integers(1, 4)])
        meanings = {"*": Meaning.HEATMAP} if random.random() < 0.2 else BOXES
        layout, note = export.decide("float32", random.integers(3), random.choice(words), meanings)
        assert note
        if layout is not None:
            scene = make_scene(layout, export.specs(), seed=0, objects=3)
            decoded += bool(BoxDecoder(layout, export.specs()).decode(scene, BoxLimits(0)))
    assert decoded > 10


def test_key_points_after_the_scores_are_no_classes(random):
    boxes = to_shares(empty_boxes(random))
    pose = DetectorOutputs(
        [np.dstack([boxes, low_scores(random, boxes, 1), random.random((5, 126, 51))])]
    )
    assert pose.decide().layout is None
    assert pose.decide(names=1).layout.scores.count == 1


def test_other_models_get_neither_decoder_nor_note(random):
    letters = random.dirichlet(np.ones(37), (SAMPLES, 24))
    key_points = random.random((SAMPLES, 17, 3))
    features = random.normal(size=(SAMPLES, 49, 64))
    for values in (letters, key_points, features, random.random((SAMPLES, 24, 10))):
        assert DetectorOutputs([values]).decide() == (None, None)
    assert make_export("yolov8").decide(meanings={"y0": Meaning.VALUES}) == (None, None)


@pytest.mark.parametrize("step", [1, 2])
def test_a_mask_or_a_depth_map_is_no_detector(step):
    def looks_so(output_shape):
        tensors = {
            "inputs": (TensorSpec(name="x", shape=(1, 64, 96, 3), dtype="float32"),),
            "outputs": (TensorSpec(name="y", shape=output_shape, dtype="float32"),),
        }
        return looks_like_detector(ModelSummary.model_construct(**tensors, operators=()))

    assert not looks_so((1, 64 // step, 96 // step))
    assert looks_so((1, 64 // step, 126))


def test_layout_words_have_one_spelling():
    assert parse_box_layout(" Channels_First, YOLOv5") == "xywh,objectness,channels-first"
    assert parse_box_layout(["pixels", "xyxy"]) == "xyxy,pixels"
    with pytest.raises(ValueError, match="only one of xywh and xyxy"):
        parse_box_layout("xyxy,yolov8")
    with pytest.raises(ValueError, match="write words as in"):
        parse_box_layout("ssd")
