"""True values, multi-hot rows, masks and boxes are read in the forms that people keep them in.

YOLO's files follow docs.ultralytics.com/datasets/detect, and COCO's cocodataset.org/#format-data.
Edge Impulse's follow docs.edgeimpulse.com/tools/specifications/data-annotation/ei-labels.
"""

import json
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import image_front_end
from tinymlaas.contract.front_ends.image_keys import ImageFeatures
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, encode_npz, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.features.image import ImagePlan

MASKS = np.arange(60).reshape(3, 4, 5) % 3
PICTURE = TensorSpec(name="x", shape=(1, 32, 32, 3), dtype=DType.FLOAT32)


def spec(*shape):
    return TensorSpec(name="t", shape=(1, *shape), dtype=DType.FLOAT32)


def read(data: bytes, output: TensorSpec, name="d.npz"):
    return load(ExcerptReader(Excerpt.whole(data)), name, ModelTensors.of([spec(2)], [output]))


@pytest.mark.parametrize(
    ("given", "output", "kind", "wanted"),
    [
        ([0.5, 2, 3], (1,), "values", None),
        ([[1.5, 2], [3, 4], [5, 6]], (2,), "values", None),
        ([[1, 1, 0], [0, 0, 0], [0, 1, 0]], (3,), "marks", None),
        (MASKS, (3, 4, 5), "masks", None),
        (MASKS[..., None], (4, 5, 3), "masks", MASKS),
        (np.eye(3)[MASKS], (4, 5, 3), "masks", MASKS),
        (255 * (MASKS == 1), (1, 4, 5), "marks", MASKS == 1),
    ],
)
def test_truth_in_an_array_is_told_by_the_shape_of_the_output(given, output, kind, wanted):
    found = read(encode_npz({"x": np.ones((3, 2)), "y": given}), spec(*output))
    assert (found.truth.kind, found.labels, found.remarks) == (kind, None, [])
    assert np.array_equal(found.truth.values, given if wanted is None else wanted)


@pytest.mark.parametrize(
    ("table", "wanted"),
    [
        ("a,b,target\n1,2,3\n1,2,5\n1,2,8\n", [3, 5, 8]),
        ("target_low,a,b,target_high\n0.5,1,2,7\n", [[0.5, 7]]),
        ("a,b,y1,y2\n1,2,3.5,4\n", [[3.5, 4]]),
        ("a,b,label_cat,label_dog\n1,2,1,1\n", [[True, True]]),
    ],
)
def test_target_columns_of_a_table_are_its_truth(table, wanted):
    found = read(table.encode(), spec(np.size(wanted[0])), "d.csv")
    assert found.truth.values.tolist() == wanted
    assert found.inputs[0][0].tolist() == [[1, 2]]


def test_boxes_in_pixels_are_refused_with_the_form_to_use():
    with pytest.raises(UsageError, match="divide pixels by the picture's size"):
        read(encode_npz({"x": np.ones((1, 2)), "boxes": [[[0, 40, 40, 8, 8]]]}), spec(6, 10))


def write_pictures(folder: Path) -> np.ndarray:
    """Write a picture of 128 by 64 with a white box, and an empty one; return the first's mask."""
    folder.mkdir(parents=True)
    mask = np.zeros((64, 128), np.uint8)
    Image.fromarray(mask).save(folder / "b.png")
    mask[16:32, 40:72] = 1
    Image.fromarray(255 * mask).save(folder / "a.png")
    return mask


def yolo(root: Path, line="1 0.4375 0.375 0.25 0.25\n") -> Path:
    write_pictures(root / "images" / "val")
    (root / "labels" / "val").mkdir(parents=True)
    (root / "labels" / "val" / "a.txt").write_text(line)
    return root / "images" / "val"


def coco(root: Path) -> Path:
    write_pictures(root / "val2017")
    box = {"image_id": 7, "category_id": 9, "bbox": [40, 16, 32, 16]}
    found = {
        "images": [
            {"id": 7 + at, "file_name": f"{name}.png", "width": 128, "height": 64}
            for at, name in enumerate("ab")
        ],
        "categories": [{"id": 9, "name": "box"}, {"id": 2, "name": "ball"}],
        "annotations": [box, box | {"iscrowd": 1}],
    }
    (root / "annotations").mkdir()
    (root / "annotations" / "instances_val2017.json").write_text(json.dumps(found))
    return root / "val2017"


def ultralytics(root: Path) -> Path:
    write_pictures(root / "images" / "train")
    return yolo(root).parent.parent


WHITE_BOX = {"label": "box", "x": 40, "y": 16, "width": 32, "height": 16}


def edge_impulse(root: Path) -> Path:
    write_pictures(root / "testing")
    files = [
        {"path": "training/c.png", "boundingBoxes": [WHITE_BOX | {"label": "ball"}]},
        {"path": "testing/a.png", "label": {"type": "unlabeled"}, "boundingBoxes": [WHITE_BOX]},
        {"path": "testing/b.png", "label": {"type": "label", "label": "-"}, "boundingBoxes": []},
    ]
    (root / "info.labels").write_text(json.dumps({"version": 1, "files": files}))
    return root


def edge_impulse_boxes(root: Path) -> Path:
    write_pictures(root / "set")
    boxes = {"a.png": [WHITE_BOX], "c.png": [WHITE_BOX | {"label": "ball"}]}
    found = {"version": 1, "type": "bounding-box-labels", "boundingBoxes": boxes}
    (root / "set" / "bounding_boxes.labels").write_text(json.dumps(found))
    return root / "set"


def read_folder(folder: Path, output: TensorSpec, resize: str, classes=None):
    """Return the truth, and where the network sees white in the first picture."""
    keys = {"kind": "image", "format": "rgb888", "width": 64, "height": 48, "resize": resize}
    camera = image_front_end(ImageFeatures.model_validate(keys | {"deviation": 255}), PICTURE)
    ends = ModelTensors.of([camera.input], [output], front_end=camera)
    found = load(ExcerptReader(open_samples(folder, "data", classes=classes).whole()), "d", ends)
    seen = ImagePlan(camera.features)(found.inputs[0][0]).reshape(32, 32, 3)[..., 0]
    return found.truth, seen > 0.6


@pytest.mark.parametrize("resize", ["fit", "crop", "letterbox"])
@pytest.mark.parametrize("write", [yolo, coco, ultralytics, edge_impulse, edge_impulse_boxes])
def test_boxes_beside_pictures_lie_where_the_network_sees_the_object(write, resize, tmp_path):
    truth, white = read_folder(write(tmp_path), spec(6, 10), resize)
    rows, columns = np.nonzero(white)
    low, high = np.array([columns.min(), rows.min()]), np.array([columns.max(), rows.max()]) + 1
    assert 32 * truth.values[0, 0, 1:] == pytest.approx([*(low + high) / 2, *high - low], abs=1.1)
    assert (truth.values[..., 0].tolist(), truth.frame) == ([[1], [-1]], (32, 32))


@pytest.mark.parametrize("resize", ["fit", "crop", "letterbox"])
def test_masks_beside_pictures_lie_where_the_network_sees_the_object(resize, tmp_path):
    mask = write_pictures(tmp_path / "images")
    (tmp_path / "masks").mkdir()
    for name, pixels in (("a", 2 * mask), ("b", 0 * mask)):
        Image.fromarray(pixels).save(tmp_path / "masks" / f"{name}.png")
    truth, white = read_folder(tmp_path, spec(3, 32, 32), resize)
    marked = truth.values[0] == 2
    assert (marked & white).sum() >= 0.75 * (marked | white).sum()
    assert read_folder(tmp_path, spec(16, 16, 3), resize)[0].values.shape == (2, 16, 16)


@pytest.mark.parametrize("line", ["cat 0.5 0.5 0.1 0.1", "0 56 24 32 16", "0 0.5 0.5"])
def test_line_that_is_not_yolos_is_named(line, tmp_path):
    with pytest.raises(UsageError, match=r"a\.txt: line 2 is not YOLO's"):
        open_samples(yolo(tmp_path, f"\n{line}"), "data")


def test_damaged_coco_file_is_named(tmp_path):
    folder = coco(tmp_path)
    (folder / "a.json").write_text('{"images": [3], "annotations": []}')
    with pytest.raises(UsageError, match=r"a\.json: is not COCO JSON"):
        open_samples(folder, "data")


@pytest.mark.parametrize("write", [coco, edge_impulse])
@pytest.mark.parametrize("classes", [("Box", "ball"), ("background", "box", "ball")])
def test_named_objects_are_numbered_by_the_models_classes(write, classes, tmp_path):
    truth, _ = read_folder(write(tmp_path), spec(6, 10), "fit", classes)
    assert truth.values[..., 0].tolist() == [[0], [-1]]


def test_object_of_edge_impulse_that_the_model_lacks_is_named(tmp_path):
    with pytest.raises(UsageError, match="no class of the model, 'ball'"):
        open_samples(edge_impulse(tmp_path), "data", classes=("box", "cup"))


@pytest.mark.parametrize("cells", [[0, 1, 2, 1], [10, 20, 20, 10], ["5", "7.5", "5", "9"]])
def test_a_regressions_few_whole_values_or_folders_are_no_classes(cells: list) -> None:
    specs = [TensorSpec(name=name, dtype="float32", shape=(1, 1)) for name in "xy"]
    tensors = ModelTensors(specs[:1], specs[1], predicts_values=True)
    data = encode_npz({"x": np.zeros((4, 1), "f4"), "labels": np.array(cells)})
    truth = load(ExcerptReader(Excerpt.whole(data)), "test.npz", tensors).truth
    assert truth.values.tolist() == [*map(float, cells)]
