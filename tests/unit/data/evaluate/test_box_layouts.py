"""The layout of a detector follows from facts, or a note says what is open."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.detectors import (
    EXPORTS,
    SAMPLES,
    YOLOV8,
    DetectorOutputs,
    empty_boxes,
    low_scores,
    make_export,
    to_corners,
    to_shares,
)
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_words import parse_box_layout
from tinymlaas.contract.models.detectors import looks_like_detector
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.data.evaluate.box_scenes import make_scene
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.text import describe_assumed_meanings

BOXES = {"*": Meaning.BOXES}
SENTENCES = {
    "yolov5": "each with a centre and a size in shares of 1, an objectness, and scores of 3",
    "yolov8": "126 boxes, each with a centre and a size in shares of 1, and scores of 3 classes",
    "percent": "in pixels, an objectness, and scores of 3 classes in percent",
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
                layout, note, _ = variant.decide(dtype, names)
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
    assert boxes == [(36, 16, 60, 48, 0.75, 2, "c", 9), (36, 16, 60, 48, 0.5, 1, "b", 7)]


@pytest.mark.parametrize(("names", "class_id"), [(0, 1), (3, 1), (4, 2)])
def test_a_saturated_blob_gives_its_middle_cell_with_the_number_of_its_name(names, class_id):
    export = make_export("fomo")
    grid = np.full((8, 12, 4), -128, np.int8)
    grid[2:5, 6:9, 2] = 127
    decoder = BoxDecoder(export.decide("int8", names).layout, export.specs("int8"))
    (box,) = decoder.decode([grid], BoxLimits())
    assert (box.left, box.top, box.right, box.bottom, box.class_id) == (56, 24, 64, 32, class_id)
    assert box.row == 3 * 12 + 7


def test_offsets_from_anchors_get_no_decoder(random):
    offsets = random.normal(0, 1, (SAMPLES, 126, 4))
    separate = DetectorOutputs([offsets, low_scores(random, offsets, 3)])
    raw_head = DetectorOutputs([random.normal(0, 2, (SAMPLES, 8, 12, 24))])
    for export in (separate, raw_head):
        layout, note, _ = export.decide(meanings=BOXES)
        assert layout is None
        assert Code.NO_BOXES.matches(note)
        assert "give --heads" in note
        assert note.count("still need anchors") <= 1


def open_exports(random):
    boxes = empty_boxes(random)
    unsure_scores = random.uniform(0.3, 0.7, (SAMPLES, 126, 4))
    shuffled = to_corners(boxes)[:, random.permutation(126)]
    unplaced = random.uniform(0.3, 0.7, boxes.shape)
    return {
        "objectness": DetectorOutputs([np.dstack([boxes, unsure_scores])]),
        "yxyx": DetectorOutputs([shuffled, low_scores(random, boxes, 3)], ("other:4", "sigmoid:3")),
        "decoded": DetectorOutputs(
            [np.dstack([unplaced, low_scores(random, boxes, 3)])], (YOLOV8,)
        ),
        "pixels": DetectorOutputs(
            [np.dstack([boxes / 8, low_scores(random, boxes, 3)])], (YOLOV8,)
        ),
    }


@pytest.mark.parametrize("word", ["objectness", "yxyx", "decoded", "pixels"])
def test_what_is_open_is_not_guessed_and_the_option_in_the_note_settles_it(word, random):
    export = open_exports(random)[word]
    layout, note, _ = export.decide(meanings=BOXES)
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
    with pytest.raises(UsageError, match=f"has 2 names, but .* 3 classes.*--box-layout {word}"):
        export.decide(names=2)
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
        layout, note, _ = export.decide(words=words, meanings=meanings)
        assert layout is None
        assert "anchors" in note


def test_a_wrong_order_is_not_blamed_on_anchors():
    note = make_export("yolov8").decide(words="xyxy", meanings=BOXES).note
    assert "write xywh in place of xyxy" in note


def test_coarse_steps_get_a_warning_and_those_that_leave_no_scores_get_no_decoder(random):
    def make_yolov8(boxes):
        return DetectorOutputs([np.dstack([boxes, low_scores(random, boxes, 3)])], (YOLOV8,))

    in_pixels = make_yolov8(empty_boxes(random))
    assert in_pixels.decide().warning is make_export("yolov8").decide("int8").warning is None
    assert "its scores in steps of 0.3" in in_pixels.decide("int8").warning
    layout, note, _ = make_yolov8(4 * empty_boxes(random)).decide("int8")
    assert layout is None
    assert "too coarse" in note
    rows = np.dstack([*make_export("yolov8").outputs, random.uniform(-6, 6, (SAMPLES, 126, 32))])
    with_mask = DetectorOutputs([rows], (f"{YOLOV8} linear:32",))
    assert "its coordinates in steps of 5% of the input" in with_mask.decide("int8").warning


@pytest.mark.parametrize("columns", [(), ("other:4 sigmoid*:4",)])
def test_one_score_more_than_names_may_be_an_objectness_or_an_angle(columns, random):
    export = DetectorOutputs(open_exports(random)["objectness"].outputs, columns)
    assert export.decide(names=4).layout.scores.count == 4
    assert Code.BOX_LAYOUT_OPEN.matches(export.decide(names=3).note)
    assert export.decide(names=3, words="objectness").layout.scores.first == 5
    assert export.decide(names=3, words="classes").layout.scores.first == 4
    with pytest.raises(UsageError, match="has 6 names, but the detector has 4 classes"):
        export.decide(names=6)


@pytest.mark.parametrize("dtype", ["float32", "int8"])
def test_too_many_names_do_not_turn_a_second_score_into_a_class_number(dtype, random):
    boxes = to_shares(empty_boxes(random))
    for last_score in (0, 0.99):  # of a second class, or of the only one behind an objectness
        scores = low_scores(random, boxes, 2) + np.array([0, last_score])
        export = DetectorOutputs([np.dstack([boxes, scores])])
        with pytest.raises(UsageError, match="80 names"):
            export.decide(dtype, names=80)
        assert export.decide(dtype, names=80, words="numbered").layout.class_numbers is not None


def test_a_class_number_that_the_graph_does_not_show_is_asked_about():
    export = replace(make_export("numbered"), columns=("other:4 sigmoid:1 other:1",))
    assert "--box-layout numbered" in export.decide().note
    assert export.decide(words="numbered").layout.class_numbers.first == 5
    with pytest.raises(UsageError, match="too few names"):
        export.decide(names=2, words="numbered")


@pytest.mark.parametrize("columns", ["other:5 sigmoid:2", "index:1 other:4 sigmoid:2"])
def test_columns_in_another_order_get_no_decoder(columns):
    export = replace(make_export("yolov8"), columns=(columns,))
    assert "do not begin with four coordinates" in export.decide(words="yolov8").note


@pytest.mark.parametrize("kind", ["yolov5", "yolov8", "separate", "ssd", "fomo"])
@pytest.mark.parametrize("name", ["???", "__background__", "BACKGROUND"])
def test_a_first_name_for_the_background_gets_no_box_and_is_mentioned(kind, name):
    layout, note, _ = make_export(kind).decide(names=(name, "a", "b", "c"))
    assert (layout.first_class, layout.scores.count) == (1, 3)
    assert f"{name!r}, stands for the background" in note


def test_a_real_class_is_not_dropped_for_a_name_that_suggests_the_background():
    export = make_export("yolov8")
    names = ("void", "crack", "scratch")
    assert "--box-layout classes or --box-layout background" in export.decide(names=names).note
    by_metadata = replace(export, yolov8_classes=3).decide(names=names)
    for layout, _, _ in (by_metadata, export.decide(names=names, words="classes")):
        assert (layout.scores.first, layout.scores.count, layout.first_class) == (4, 3, 0)
    layout = export.decide(names=names, words="background").layout
    assert (layout.scores.first, layout.scores.count, layout.first_class) == (5, 2, 1)


def test_a_single_name_does_not_turn_the_objectness_of_yolox_into_its_only_class():
    yolox = replace(make_export("yolov5"), columns=("other:4 sigmoid:1 sigmoid:3",))
    yolox.outputs = [yolox.outputs[0][:, ::3]]
    assert yolox.decide(names=3).layout.scores.count == 3
    assert "--box-layout classes or --box-layout objectness" in yolox.decide(names=1).note
    with pytest.raises(UsageError, match="has 1 name, but the detector has 3 classes"):
        yolox.decide(names=1, words="objectness")


def test_classes_from_two_layers_are_counted_by_the_metadata_or_by_the_user():
    export = replace(make_export("yolov8"), columns=("other:4 sigmoid:2 sigmoid:1",))
    for names in (0, 3):
        assert replace(export, yolov8_classes=3).decide(names=names).layout.scores.count == 3
    with pytest.raises(UsageError, match="give --box-layout classes"):
        export.decide(names=3)
    assert export.decide(names=3, words="classes").layout.scores.count == 3


@pytest.mark.parametrize(
    ("kind", "columns"), [("fomo", ("other:4",)), ("ssd", ("other:4", "other:4"))]
)
def test_a_softmax_that_the_graph_does_not_show_is_asked_about(kind, columns):
    export = replace(make_export(kind), columns=columns)
    names = ("empty", "a", "b", "c")
    assert "--box-layout classes or --box-layout background" in export.decide(names=names).note
    layout = export.decide(names=names, words="background").layout
    assert (layout.has_background, layout.scores.count, layout.first_class) == (True, 3, 1)


def test_coordinates_may_come_from_the_index_of_a_peak():
    centernet = replace(make_export("numbered"), columns=("index:4 sigmoid:1 class:1",))
    assert centernet.decide().layout == make_export("numbered").decide().layout


def test_the_note_says_if_nothing_has_counted_the_classes():
    assumption = "All 3 are assumed to be classes"
    assert assumption in make_export("yolov5").decide().note
    assert assumption not in make_export("yolov5").decide(names=3).note
    assert assumption not in make_export("yolov8").decide().note


def test_a_background_after_the_classes_is_not_taken_for_the_first_class():
    export = make_export("ssd")
    export.outputs[1] = export.outputs[1][..., ::-1]
    assert export.decide().layout is export.decide(names=3).layout is None
    layout = export.decide(names=3, words="classes,extras").layout
    assert (layout.scores.first, layout.scores.count) == (0, 3)


def test_one_name_too_many_does_not_turn_an_objectness_into_a_class():
    for words in (None, "yolov5"):
        with pytest.raises(UsageError, match="has 4 names, but the detector has 3 classes"):
            make_export("yolov5").decide(names=4, words=words)
    one_anchor = DetectorOutputs(
        [make_export("yolov5").outputs[0][:, :200]], ("other:4 sigmoid*:4",)
    )
    assert Code.BOX_LAYOUT_OPEN.matches(one_anchor.decide(names=4, meanings=BOXES).note)


def test_an_objectness_that_key_points_follow_is_not_read_as_the_only_class():
    face = replace(make_export("yolov5"), columns=("other:4 sigmoid*:1 other:2 sigmoid*:1",))
    assert Code.BOX_LAYOUT_OPEN.matches(face.decide().note)
    assert "write classes in place of objectness" in face.decide(words="yolov5").note
    assert face.decide(words="classes").layout.scores.count == 1


def test_an_objectness_and_a_single_class_are_no_softmax(random):
    boxes = to_shares(empty_boxes(random, per_cell=3))
    person = DetectorOutputs(
        [np.dstack([boxes, low_scores(random, boxes, 2) + np.array([0, 0.99])])],
        ("other:4 sigmoid*:2",),
    )
    for dtype in ("float32", "uint8"):
        assert "an objectness, and one score" in person.decide(dtype).note


def test_many_low_scores_that_add_up_to_much_show_no_objectness(random):
    noisy = DetectorOutputs(
        [np.dstack([empty_boxes(random), random.uniform(0, 0.08, (SAMPLES, 126, 20))])],
        ("other:4 sigmoid:20",),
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
    for _ in range(600):
        shapes = [random.choice([1, 2, 4, 4, 6, 20, 20], random.integers(4)) for _ in range(3)]
        outputs = [random.choice(fills)((SAMPLES, *shape)) for shape in shapes]
        kinds = random.choice(["other", "sigmoid", "sigmoid*", "softmax", "class", "ones"], (3, 4))
        columns = [" ".join(f"{x}:{random.choice([1, 1, 2, 4])}" for x in row) for row in kinds]
        export = DetectorOutputs(outputs[: random.integers(1, 4)], columns[: random.integers(4)])
        meanings = {"*": Meaning.HEATMAP} if random.random() < 0.2 else BOXES
        try:
            layout, note, _ = export.decide(
                "float32", int(random.integers(3)), random.choice(words), meanings
            )
        except UsageError as error:
            layout, note = None, str(error)
        assert note
        if layout is not None:
            scene = make_scene(layout, export.specs(), seed=0, objects=3)
            decoded += bool(BoxDecoder(layout, export.specs()).decode(scene, BoxLimits(0)))
    assert decoded > 10


def test_key_points_after_the_scores_are_no_classes(random):
    boxes = to_shares(empty_boxes(random))
    rows = np.dstack([boxes, low_scores(random, boxes, 1 + 12)])
    pose = DetectorOutputs([rows], ("other:4 sigmoid:1" + " other:2 sigmoid:1" * 4,))
    assert pose.decide().layout.scores.count == pose.decide(names=1).layout.scores.count == 1
    unknown_graph = DetectorOutputs([rows])
    assert "--labels" in unknown_graph.decide().note
    assert unknown_graph.decide(names=1, words="classes").layout.scores.count == 1


def test_fomo_and_raw_heads_get_a_note_on_their_next_step(random):
    assert "--meaning heatmap" in make_export("fomo").decide(meanings={}).note
    grids = [random.normal(size=(SAMPLES, 64 // n, 96 // n, 6)) for n in (8, 16, 32)]
    lists = [random.normal(size=(SAMPLES, 200, count)) for count in (16, 2)]
    for outputs in (grids, lists):
        note = DetectorOutputs(outputs, ("linear:2",) * len(outputs)).decide().note
        assert "give --heads" in note
        assert note.endswith("docs/models/cameras.md#raw-heads")
        assert len(note.split()) < 45
    segmentation = DetectorOutputs(grids[:1], ("linear:6",))
    assert segmentation.decide().note is None


def test_names_that_suit_neither_a_detector_nor_the_scores_are_refused(random):
    letters = DetectorOutputs([random.dirichlet(np.ones(37), (SAMPLES, 24))], ("softmax:37",))
    assert letters.decide(names=37).note is None
    with pytest.raises(UsageError, match="has 10 names, but output 'y0' has shape"):
        letters.decide(names=10)


def test_metrics_state_the_doubt_about_a_layout_unless_facts_settle_it():
    export = make_export("yolov5")
    export.outputs[0][:, 0, 4] = 1

    def measure(facts, words=None):
        context = Context(["y0"], BOXES, graph_facts=facts, box_words=words)
        evaluation = evaluate(export.outputs, export.outputs, context)
        assert evaluation.task_metrics[0].module.value == 1
        return describe_assumed_meanings(evaluation)

    assert measure(export.graph_facts()) is measure(None, "xywh,objectness") is None
    assert "the mAP of output 'y0' rests on a guess of its layout" in measure(None)


def test_other_models_get_neither_decoder_nor_note(random):
    letters = random.dirichlet(np.ones(37), (SAMPLES, 24))
    key_points = random.random((SAMPLES, 17, 3))
    features = random.normal(size=(SAMPLES, 49, 64))
    for values in (letters, key_points, features, random.random((SAMPLES, 24, 10))):
        assert DetectorOutputs([values]).decide() == (None, None, None)
    assert make_export("yolov8").decide(meanings={"y0": Meaning.VALUES}) == (None, None, None)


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


def untrained_outputs(random, unit):
    """Return what YOLOv8 gives before training: each side is 7.5 cells away from its own cell."""
    boxes = empty_boxes(random)
    boxes[..., 2:] = boxes[..., 2:].round(-1) * 7.5 + random.normal(0, 0.1, (SAMPLES, 126, 2))
    rows = np.dstack(
        [to_shares(boxes) if unit == "shares" else boxes, low_scores(random, boxes, 3)]
    )
    return DetectorOutputs([rows], (YOLOV8,))


@pytest.mark.parametrize("unit", ["pixels", "shares"])
def test_sizes_that_fill_the_picture_are_not_taken_for_corners(unit, random):
    export = untrained_outputs(random, unit)
    layout, note, _ = export.decide(names=3, meanings=BOXES)
    assert layout is None
    assert "how its boxes are written" in note
    layout = export.decide(names=3, words=f"xywh,decoded,{unit}", meanings=BOXES).layout
    assert (layout.order, layout.in_shares) == ("xywh", unit == "shares")


def test_corners_that_do_not_ascend_are_not_taken_for_a_centre_and_a_size(random):
    boxes = empty_boxes(random)
    boxes[..., 2:] = random.normal(0, 2, (SAMPLES, 126, 2))
    rows = np.dstack([to_corners(boxes), low_scores(random, boxes, 3)])
    layout, note, _ = DetectorOutputs([rows], (YOLOV8,)).decide(names=3, meanings=BOXES)
    assert layout is None
    assert "how its boxes are written" in note


@pytest.mark.parametrize("dtype", ["float32", "int8"])
def test_scores_in_percent_are_asked_for_and_then_given_from_0_to_1(dtype):
    export = make_export("percent")
    layout, note, _ = replace(export, words=None).decide(dtype, names=3)
    assert layout is None
    assert "give --box-layout percent" in note
    rows = np.zeros((378, 8), np.float32)
    rows[7] = [48, 32, 24, 32, 50, 0, 80, 0]
    rows[9] = [8, 8, 4, 4, 20, 100, 0, 0]
    (box,) = BoxDecoder(export.decide().layout, export.specs()).decode([rows], BoxLimits())
    assert (box.left, box.class_id, box.score) == (36, 1, pytest.approx(0.4))


def test_the_scores_of_one_stride_are_not_taken_for_its_boxes(random):
    lengths = (384, 96)
    scores = [random.uniform(0, 0.2, (SAMPLES, length, 8)) for length in lengths]
    for values in scores:  # each candidate has its own typical scores, as if they were a place
        values[..., :2] += random.uniform(0, 0.8, (values.shape[1], 2))
    sides = [random.normal(0, 2, (SAMPLES, length, 32)) for length in lengths]
    export = DetectorOutputs(scores + sides, ("sigmoid:8",) * 2 + ("linear:32",) * 2)
    assert 'kind = "yolov8"' in export.decide(names=8).note


def test_centres_show_the_unit_of_an_ultralytics_model_with_some_huge_boxes():
    """A briefly trained model gives such boxes on generated inputs."""
    random = np.random.default_rng(0)
    boxes = to_shares(empty_boxes(random))
    boxes[:, ::4, 2:] *= 9
    rows = np.concatenate([boxes, low_scores(random, boxes, 3)], axis=-1)
    decision = DetectorOutputs([rows], (YOLOV8,), yolov8_classes=3).transposed().decide()
    assert decision.layout.in_shares
