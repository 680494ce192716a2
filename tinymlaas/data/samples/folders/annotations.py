"""Finds the truth that lies beside a folder's pictures: files of boxes, or masks.

The layouts are those of Ultralytics (``images/…`` and ``labels/…``), of COCO (``annotations/``
beside the pictures' folder), of Roboflow (a JSON file among the pictures), and of Edge Impulse.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PureWindowsPath
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import decode_text, extract_ascii, fold_name, join_names
from tinymlaas.data.evaluate.truth import NO_BOX
from tinymlaas.data.samples.formats import edge_impulse
from tinymlaas.data.samples.naming import BOXES, IN_PIXELS, MASK_PICTURES, MASK_SIZES
from tinymlaas.models.arrays import Array
from tinymlaas.system.inputs import read_input

MAX_BOXES = 1000
"""The limit for one picture."""
_MAX_TEXT_BYTES = 1 << 20
_MAX_MASK_BYTES = 16 << 20
_MAX_JSON_BYTES = 256 << 20
_COCO_KEYS = ("images", "annotations", "categories")
_COCO_NAME = re.compile(r"coco|^instances", re.IGNORECASE)
_IMAGES = "images"
_LABELS = "labels"
_MASKS = "masks"


@dataclass(frozen=True)
class Annotations:
    """The `boxes` of pictures, as in `evaluate.truth`, or else the files of their `masks`.

    Boxes may be `in_pixels`, since only the sandbox finds out the size of a picture.
    """

    boxes: Mapping[Path, Array] = field(default_factory=dict)
    masks: Mapping[Path, Path] = field(default_factory=dict)
    in_pixels: bool = False

    def pack(self, pictures: Sequence[Path]) -> dict[str, Array]:
        """Return the arrays that hold the truth of these `pictures` in a samples file."""
        if self.masks:
            files = [read_input(self.masks[path], "mask", _MAX_MASK_BYTES) for path in pictures]
            sizes = np.array(list(map(len, files)), np.int64)
            return {MASK_SIZES: sizes, MASK_PICTURES: np.frombuffer(b"".join(files), np.uint8)}
        # All parts of a folder get one shape, so that they can be joined again.
        # A row is a box: class, centre x, centre y, width and height.
        rows = np.zeros((len(pictures), max(1, *map(len, self.boxes.values())), 5))
        rows[..., 0] = NO_BOX
        for padded, picture in zip(rows, pictures, strict=True):
            padded[: len(self.boxes[picture])] = self.boxes[picture]
        return {BOXES: rows} | ({IN_PIXELS: np.array(True)} if self.in_pixels else {})


def without_masks(folder: Path, files: Sequence[Path]) -> list[Path]:
    """Return the pictures among the `files` of a `folder` that has ``images`` beside ``masks``."""
    masks = folder / _MASKS if (folder / _IMAGES).is_dir() else None
    return [file for file in files if file.parent != masks]


def find_annotations(
    folder: Path, pictures: Sequence[Path], classes: Sequence[str] = ()
) -> Annotations | None:
    """Return the truth of the `pictures` in `folder`; None if they have no such files.

    Objects that are named are numbered by the model's `classes`, if these are known.

    Raises:
        UsageError: a file of annotations is damaged, or a mask is missing.
    """
    if len({picture.parent for picture in pictures}) > 1:  # the subfolders are classes
        return None
    picture_folder = pictures[0].parent.absolute()
    if (exported := _read_edge_impulse(picture_folder, pictures, classes)) is not None:
        return Annotations(exported, in_pixels=True)
    for truth_folder in (_sibling(picture_folder, _LABELS), picture_folder):
        texts = (
            [truth_folder / f"{picture.stem}.txt" for picture in pictures] if truth_folder else []
        )
        if any(map(Path.is_file, texts)):
            return Annotations(dict(zip(pictures, map(_read_yolo, texts), strict=True)))
    for file in _json_files(folder.absolute(), picture_folder):
        if (boxes := _read_coco(file, pictures, classes)) is not None:
            return Annotations(boxes)
    if (truth_folder := _sibling(picture_folder, _MASKS)) is None or not truth_folder.is_dir():
        return None
    masks = {picture: truth_folder / f"{picture.stem}.png" for picture in pictures}
    if missing := next((mask for mask in masks.values() if not mask.is_file()), None):
        raise UsageError(f"{missing} is missing: each picture needs a PNG mask of the same name")
    return Annotations(masks=masks)


def _sibling(home: Path, name: str) -> Path | None:
    """Return the folder `name` that goes with `home`, if that is ``images`` or ``images/PART``."""
    if home.name == _IMAGES:
        return home.with_name(name)
    return home.parent.with_name(name) / home.name if home.parent.name == _IMAGES else None


def _json_files(folder: Path, home: Path) -> Iterator[Path]:
    """Yield the files that may be COCO's, likeliest first; `home` is the pictures' own folder."""
    for directory in dict.fromkeys((home, folder)):
        yield from sorted(directory.glob("*.json"))
    if annotation_files := sorted((home.parent / "annotations").glob("*.json")):
        split_files = [
            file for file in annotation_files if home.name in file.stem
        ] or annotation_files
        yield from sorted(split_files, key=lambda file: not file.name.startswith("instances"))


def _read_yolo(path: Path) -> Array:
    """Read lines of class, centre and size, or of class and a polygon. No file means no object."""
    data = read_input(path, "labels", _MAX_TEXT_BYTES) if _has_content(path) else b""
    rows = []
    for number, line in enumerate(decode_text(data, any_bytes=True).splitlines(), 1):
        try:
            cells = np.array(line.split(), np.float64)
        except ValueError:
            cells = np.array([np.nan])
        # A class and the points of a polygon: take the polygon's bounding box.
        if len(cells) > 5 and len(cells) % 2:
            low, high = (pick(cells[1:].reshape(-1, 2), axis=0) for pick in (np.min, np.max))
            cells = np.r_[cells[0], (low + high) / 2, high - low]
        # The class is a whole number from 0, and the others are shares of the picture.
        if len(cells) == 5 and cells[0] % 1 == 0 <= cells[0] and (np.abs(cells[1:]) <= 1.01).all():
            rows.append(cells)
        elif len(cells):
            raise UsageError(
                f"{path}: line {number} is not YOLO's: write the class's number, then centre x, "
                "centre y, width and height as shares of the picture"
            )
    return _as_rows(rows, path)


def _has_content(path: Path) -> bool:
    return path.is_file() and path.stat().st_size > 0


def _open_coco(path: Path) -> Any:
    """Return the content of a JSON file; None if neither that nor its name suggests COCO.

    Raises:
        UsageError: it is damaged.
    """
    data = read_input(path, "annotations", _MAX_JSON_BYTES) if _has_content(path) else b""
    plain = extract_ascii(data)
    key_count = sum(f'"{key}"'.encode() in plain for key in _COCO_KEYS)
    is_named = _COCO_NAME.search(path.name) is not None
    if not key_count and not is_named:
        return None
    try:
        document = json.loads(data)
    except (ValueError, RecursionError) as error:
        reason = error if data.strip() else "it is empty"
        raise UsageError(f"{path}: is damaged COCO JSON ({reason}): export it again") from None
    return document if key_count > 1 or is_named else None


def _read_coco(
    path: Path, pictures: Sequence[Path], names: Sequence[str]
) -> dict[Path, Array] | None:
    """Return the boxes of `pictures`; None if the file is not COCO's, or is about others.

    Unless the model's `names` are theirs, the categories are its classes in the order of their ids.
    """
    if (document := _open_coco(path)) is None:
        return None
    try:
        images = {
            PureWindowsPath(image_record["file_name"]).name: image_record
            for image_record in document["images"]
        }
        images_by_id = {
            images[picture.name]["id"]: images[picture.name]
            for picture in pictures
            if picture.name in images
        }
        rows: dict[Any, list[Array]] = {key: [] for key in images_by_id}
        classes = _number_categories(document, names)
        for annotation in document["annotations"]:
            if (image := images_by_id.get(annotation["image_id"])) and not annotation.get(
                "iscrowd"
            ):
                size = np.array([image["width"], image["height"]], np.float64)
                with np.errstate(all="raise"):
                    corner, sides = np.array(annotation["bbox"], np.float64).reshape(2, 2) / size
                rows[image["id"]].append(
                    np.r_[classes[annotation["category_id"]], corner + sides / 2, sides]
                )
    except (ValueError, TypeError, LookupError, ArithmeticError, AttributeError, RecursionError):
        raise UsageError(
            f"{path}: is not COCO JSON. It needs images with id, file_name, width and height; "
            "categories with id; and annotations with image_id, category_id and bbox"
        ) from None
    if not images_by_id and path.parent != pictures[0].parent.absolute():
        return None
    if missing := next((picture for picture in pictures if picture.name not in images), None):
        raise UsageError(f"{path}: does not list {missing.name}: add it, or remove the picture")
    return {picture: _as_rows(rows[images[picture.name]["id"]], path) for picture in pictures}


def _number_categories(document: Mapping[str, Any], names: Sequence[str]) -> dict[Any, int]:
    """Return each category's class, without an unused one that only groups others (Roboflow's)."""
    groups = {
        category.get("supercategory")
        for category in document["categories"]
        if category.get("supercategory") != category.get("name")
    }
    used = {annotation["category_id"] for annotation in document["annotations"]}
    category_names = {
        category["id"]: fold_name(str(category.get("name", "")))
        for category in document["categories"]
        if category["id"] in used or category.get("name", "") not in groups
    }
    if (class_numbers := _number_objects(names)).keys() >= set(category_names.values()):
        return {key: class_numbers[name] for key, name in category_names.items()}
    return {key: number for number, key in enumerate(sorted(category_names))}


def _read_edge_impulse(
    home: Path, pictures: Sequence[Path], classes: Sequence[str]
) -> dict[Path, Array] | None:
    """Return the boxes of `pictures` in pixels; None if they are in no export with boxes.

    Without the model's `classes` the names are numbered alphabetically, as Edge Impulse does.
    """
    entries = edge_impulse.read_entries(home)
    path = edge_impulse.find_list(home)
    names = sorted({name for export_entry in entries.values() for name, _ in export_entry.boxes})
    if path is None or not names:
        return None
    numbers = _number_objects(classes or names)
    if unknown := [repr(name[:40]) for name in names if fold_name(name) not in numbers]:
        raise UsageError(
            f"{path}: has objects that are no class of the model, {join_names(unknown)}: give "
            "--labels the export's names, in the model's order"
        )
    return {
        picture: _as_rows(
            [
                np.array([numbers[fold_name(name)], x + width / 2, y + height / 2, width, height])
                for name, (x, y, width, height) in edge_impulse.find_entry(entries, picture).boxes
            ],
            path,
        )
        for picture in pictures
    }


def _number_objects(classes: Sequence[str]) -> dict[str, int]:
    """Return the number of each class of objects; a leading "background" is not one of them."""
    names = [fold_name(name) for name in classes]
    has_background = names[:1] == ["background"]
    return {name: number for number, name in enumerate(names[has_background:])}


def _as_rows(rows: Sequence[Array], path: Path) -> Array:
    if len(rows) > MAX_BOXES:
        raise UsageError(
            f"{path}: has more than {MAX_BOXES:,} boxes for one picture. Leave that picture out"
        )
    return np.array(rows, np.float64).reshape(-1, 5)
