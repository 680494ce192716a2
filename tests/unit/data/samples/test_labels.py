"""Labels in the forms that they are saved in, and what an output says."""

from typing import Any

import numpy as np
import pytest

from tests.support.samples.files import int8, npz, read, spec
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType
from tinymlaas.models.predicted_classes import accuracy, class_warning, non_probability_warning

X = np.zeros((3, 4))
TRUE = np.array([2, 0, 1])
THREE, ONE = spec(1, 3, name="classes"), spec(1, 1, name="chance")


@pytest.mark.parametrize(
    "labels",
    [
        *(TRUE.astype(kind) for kind in ("u1", "i8", ">i4", "f4", "f8")),
        TRUE[:, None],
        np.eye(3)[TRUE],
        np.eye(3, dtype=bool)[TRUE],
        np.eye(3, dtype="u1")[TRUE][:, None],
    ],
    ids=lambda a: f"{a.dtype}{a.shape}",
)
def test_common_label_formats_are_read(labels: np.ndarray) -> None:
    for name in ("labels", "y"):
        found = read(npz(x=X, **{name: labels}), spec(4), output=THREE).labels
        assert found is not None
        assert found.tolist() == [2, 0, 1]


@pytest.mark.parametrize(
    ("labels", "words"),
    [
        (
            TRUE + 1,
            "label 3 is not a class .* which has 3 elements: classes count from 0; here .* - 1",
        ),
        (TRUE - 1, "label -1 is not a class"),
        (np.eye(4)[TRUE], "marks one of 4 classes, the output has 3"),
    ],
)
def test_classes_of_another_output_are_refused(labels: Any, words: str) -> None:
    for name in ("labels", "y"):
        with pytest.raises(UsageError, match=words):
            read(npz(x=X, **{name: labels}), spec(4), output=THREE)


@pytest.mark.parametrize(
    "labels", [["a", "b", "c"], [0.5, 1, 2], [np.nan, 1, 2], np.full((3, 3), 1 / 3)]
)
def test_invalid_classes_are_an_error_in_labels_and_a_note_in_y(labels: Any) -> None:
    with pytest.raises(UsageError, match="'labels' must hold one integer per sample"):
        read(npz(x=X, labels=labels), spec(4), output=THREE)
    found = read(npz(x=X, y=labels), spec(4), output=THREE)
    assert found.labels is None
    assert found.remarks[0].startswith("no accuracy: 'y' must hold one integer per sample")


def test_single_score_output_distinguishes_two_classes() -> None:
    found = read(npz(x=X, labels=[True, False, True]), spec(4), output=ONE)
    assert found.labels is not None
    outputs = [np.array([[value]], np.float32) for value in (0.5, 0.49, 0.1)]
    assert accuracy(outputs, found.labels, ONE) == pytest.approx(2 / 3)
    chance = int8(1, 1, low=0, high=255 / 256)  # as TFLite quantises a sigmoid
    stored = [np.array([[value]], np.int8) for value in (0, -1, -128)]
    assert accuracy(stored, found.labels, chance) == pytest.approx(2 / 3)
    assert non_probability_warning(stored, chance) is None
    assert "from -3 to 2, so it is not a probability" in str(
        non_probability_warning([np.array([-3.0]), np.array([2.0])], ONE)
    )
    with pytest.raises(UsageError, match=r"label 2 is not a class .* its classes are 0 and 1"):
        read(npz(x=X, labels=TRUE), spec(4), output=ONE)
    ages = read(npz(x=X, y=[31, 50, 7]), spec(4), output=ONE)  # what a regression aims at
    assert ages.labels is None
    assert ages.truth is not None
    assert ages.truth.values.tolist() == [31, 50, 7]


NUMBER = spec(1, name="output_label", dtype=DType.INT64)
WIDE = spec(1, 8, name="embedding")


def judged(labels: Any, *outputs: Any, name: str = "labels", **said: Any) -> Any:
    data = npz(x=X, **{name: labels})
    return read(data, spec(4), output=outputs[0], further_outputs=outputs[1:], **said)


@pytest.mark.parametrize("output", [NUMBER, spec(1, 1, name="label")], ids=["int64", "float"])
def test_an_output_may_hold_the_class_itself(output: Any) -> None:
    found = judged([30, -1, 7], output, THREE)
    assert (found.output, found.labels.tolist()) == (0, [30, -1, 7])
    outputs = [np.array([value], output.dtype.value) for value in (30, -1, 30)]
    assert accuracy(outputs, found.labels, output) == pytest.approx(2 / 3)
    assert class_warning(outputs, found.labels, output) is None
    assert "gives class -1, which no label has" in str(
        class_warning(outputs, found.labels + 1, output)
    )


@pytest.mark.parametrize(
    ("outputs", "chosen", "said"),
    [
        ((NUMBER, THREE), 0, ""),
        ((THREE, NUMBER), 1, ""),
        ((WIDE, THREE), 1, "output 'classes'; for another, save them as 'labels:NAME'"),
        ((ONE, THREE), 1, "output 'classes'"),
        ((WIDE, spec(1, name="count", dtype=DType.INT32)), 0, "output 'embedding'; for another"),
    ],
)
def test_class_output_is_chosen_among_several_outputs(outputs: Any, chosen: int, said: str) -> None:
    found = judged(TRUE, *outputs)
    assert found.output == chosen
    assert said in found.remarks[0] if said else not found.remarks


def test_labels_may_name_their_output() -> None:
    assert judged(TRUE, NUMBER, THREE, WIDE, name="labels:embedding").output == 2
    table = b"a,b,labels:classes\n1,2,0\n"
    assert read(table, spec(2), output=WIDE, further_outputs=[THREE], name="d.csv").output == 1
    with pytest.raises(UsageError, match="no output of the model, which has embedding, classes"):
        judged(TRUE, WIDE, THREE, name="labels:other")


def test_classes_may_be_given_by_the_models_names() -> None:
    names = ("walk", "größe", "run")
    words = np.array(["run", "walk", "größe"])
    for labels in (words, np.char.encode(words, "utf-8"), words[:, None], TRUE):
        assert judged(labels, THREE, classes=names).labels.tolist() == [2, 0, 1]
    table = "a;label;b\n1; run ;2\n3;größe;4\n".encode("cp1252")
    found = read(table, spec(2), output=THREE, classes=names, name="d.csv")
    assert found.labels is not None
    assert found.labels.tolist() == [2, 1]
    with pytest.raises(UsageError, match="label 'fly' is not one of the model's classes: 'walk', "):
        judged(["run", "fly", "run"], THREE, classes=names)


def test_numeric_class_names_map_to_score_indices_or_class_values() -> None:
    names = ("1", "2", "5")
    assert judged([5, 1, 2], THREE, classes=names).labels.tolist() == [2, 0, 1]
    assert judged(np.eye(3)[TRUE], NUMBER, THREE, classes=names).labels.tolist() == [5, 1, 2]
    with pytest.raises(UsageError, match="label '9' is not one of the model's classes"):
        judged([5, 1, 9], NUMBER, THREE, classes=names)
