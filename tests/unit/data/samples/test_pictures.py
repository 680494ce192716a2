"""PNG and JPEG files, folders of them and arrays of pictures as samples."""

from __future__ import annotations

import io
import struct
import zlib
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import tinymlaas
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import image_front_end
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.data.samples import (
    LoadResult,
    ModelTensors,
    check_file,
    encode_npz,
    folder_batches,
    folder_samples,
    load,
)
from tinymlaas.data.samples.feature_samples import load_as_features
from tinymlaas.data.samples.folders import sample_folders
from tinymlaas.data.samples.folders.sample_folders import FolderChoice
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.features.image import ImageExtractor

KEYS = {"kind": "image", "format": "rgb888", "width": 16, "height": 8, "deviation": 1}
INPUT = TensorSpec(name="image", shape=(1, 8, 8, 3), dtype="float32")
SCORES = TensorSpec(name="scores", shape=(1, 2), dtype="float32")
PIXELS = np.random.RandomState(0).randint(256, size=(8, 16, 3)).astype(np.uint8)


def camera(classes=(), **keys) -> ModelTensors:
    end = image_front_end(tinymlaas.read_features(KEYS | keys), INPUT)
    return ModelTensors.of([end.input], [SCORES], classes, front_end=end)


def encoded(picture: Image.Image | np.ndarray, kind: str = "PNG", **options) -> bytes:
    file = io.BytesIO()
    picture = Image.fromarray(picture) if isinstance(picture, np.ndarray) else picture
    picture.save(file, kind, **options)
    return file.getvalue()


def read(data: bytes, ends: ModelTensors | None = None, **how) -> LoadResult:
    return load(ExcerptReader(Excerpt.whole(data)), "given", ends or camera(), **how)


def frame(data: bytes) -> np.ndarray:
    return read(data).inputs[0][0, 0].astype(int)


def png(width: int, height: int, bits: int, colour: int, rows: bytes) -> bytes:
    """Return a PNG file by the W3C's specification, of kinds that Pillow cannot write."""
    head = struct.pack(">IIBBBBB", width, height, bits, colour, 0, 0, 0)
    chunks = (b"IHDR" + head, b"IDAT" + zlib.compress(rows), b"IEND")
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(each) - 4) + each + struct.pack(">I", zlib.crc32(each))
        for each in chunks
    )


def write(folder: Path, levels: dict[str, int]) -> Path:
    for name, level in levels.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        kind = "PNG" if name.lower().endswith("png") else "JPEG"
        (folder / name).write_bytes(encoded(np.full((8, 16), level, np.uint8), kind))
    return folder


def test_picture_of_the_frame_size_is_unchanged() -> None:
    found = read(encoded(PIXELS))
    assert np.array_equal(found.inputs[0], PIXELS[None, None])
    assert found.remarks == []


def test_palette_bit_depth_and_cmyk_pictures_keep_their_colours() -> None:
    palette = Image.fromarray(PIXELS).quantize(16)
    colours = np.array(palette.getpalette()).reshape(-1, 3)
    assert np.array_equal(frame(encoded(palette)), colours[np.asarray(palette)])
    bright = PIXELS[..., :1] > 127
    assert np.array_equal(frame(encoded(bright[..., 0])), 255 * bright.repeat(3, 2))
    for colour, pixels in ((0, PIXELS[..., :1]), (2, PIXELS)):
        rows = b"".join(b"\0" + (row.astype(int) * 257).astype(">u2").tobytes() for row in pixels)
        assert (frame(png(16, 8, 16, colour, rows)) == pixels).all()
    inked = encoded(Image.new("RGB", (16, 8), (200, 40, 90)).convert("CMYK"), "JPEG")
    assert np.abs(frame(inked) - (200, 40, 90)).max() <= 2


def test_transparent_parts_are_white_and_noted() -> None:
    alpha = np.full((8, 16, 1), 255, np.uint8)
    assert read(encoded(np.dstack([PIXELS, alpha]))).remarks == []
    alpha[:4] = 0
    data = encoded(np.dstack([PIXELS, alpha]))
    assert np.array_equal(frame(data), np.where(alpha, PIXELS, 255))
    assert read(data).remarks == ["given: transparent parts of pictures were made white"]
    assert (frame(encoded(Image.new("P", (16, 8)), transparency=0)) == 255).all()


@pytest.mark.parametrize("kind", ["PNG", "JPEG"])
@pytest.mark.parametrize(("orientation", "turns"), [(1, 0), (3, 2), (6, 1), (8, 3)])
def test_exif_turns_a_picture_upright(kind, orientation, turns) -> None:
    upright, exif = np.zeros((8, 16), np.uint8), Image.Exif()
    upright[:, :8], exif[0x112] = 200, orientation
    data = encoded(np.rot90(upright, turns), kind, exif=exif)
    assert np.abs(frame(data)[..., 0] - upright).max() <= 2


@pytest.mark.parametrize("resize", ["crop", "fit", "letterbox"])
def test_picture_with_the_models_aspect_ratio_is_not_cropped(resize) -> None:
    picture = np.zeros((64, 64, 3), np.uint8)
    picture[8:56, 8:56] = 200
    ends = camera(resize=resize, width=64, height=32, **{"border": 9} if "x" in resize else {})
    found = read(encoded(picture), ends)
    (seen,) = ImageExtractor(ends.camera)([found.inputs[0][0]])
    if resize == "letterbox":  # it has borders in the frame, and the frame has them in the input
        assert seen[0, :, :, 0][[0, 4, 4], [4, 0, 4]].tolist() == [9, 9, 200]
    else:
        assert np.array_equal(seen[0], picture[4::8, 4::8])
    assert "pictures were scaled to" in found.remarks[0]


def test_a_folder_has_classes_and_any_case_of_suffixes(tmp_path) -> None:
    levels = {"cat/a.PNG": 10, "cat/b.jpeg": 20, "dog/c.JPG": 30, "dog/.hidden.png": 40}
    write(tmp_path, levels | {"dog/d.bmp": 50, "dog/Thumbs.db": 60})
    file = folder_samples.open_samples(tmp_path, "data")
    check_file(file.data, "pets", need_labels=True)
    found = read(file.data, camera(["dog", "cat"]))
    assert found.inputs[0][:, 0, 0, 0, 0].tolist() == [10, 30, 20]
    assert found.labels.tolist() == [1, 0, 1]
    assert "given: left out 1 of its pictures, which are not PNG or JPEG" in found.remarks
    assert "compile with --labels" in read(file.data).unlabelled
    classes = folder_batches.load_class_labels(
        open_folder(tmp_path, "data", FolderChoice()), camera(["dog", "cat"])
    )
    assert classes.labels.tolist() == [1, 0, 1]
    assert not any("Hz" in remark for remark in classes.remarks)


def test_a_large_folder_is_run_in_pieces_and_thinned_for_calibration(tmp_path, monkeypatch) -> None:
    write(tmp_path, {f"{n % 2}/{n:02}.png": n for n in range(20)})
    found = read(folder_samples.open_samples(tmp_path, "data").data, limit=4, spread=True)
    assert sorted(found.labels) == [0, 0, 1, 1]
    assert (found.inputs[0][:, 0, 0, 0, 0] % 2 == found.labels).all()
    for module in (folder_samples, sample_folders):
        monkeypatch.setattr(module, "MAX_OUT_BYTES", 600)
    monkeypatch.setattr(folder_batches, "_SAMPLE_BYTES_AT_ONCE", 6 * PIXELS.size)
    with pytest.raises(UsageError, match="Give fewer or smaller ones here"):
        folder_samples.open_samples(tmp_path, "data")
    pieces = folder_batches.split_pictures(open_folder(tmp_path, "data", FolderChoice()), camera())
    levels = [
        read(folder_samples.pack_folder(each).data).inputs[0][:, 0, 0, 0, 0].tolist()
        for each in pieces
    ]
    assert levels == [[*range(first, min(first + 6, 20))] for first in range(0, 20, 6)]
    thinned = read(folder_samples.open_samples(tmp_path, "calibration", 20, spread=True).data)
    assert set(thinned.labels) == {0, 1}
    assert f"only {len(thinned.labels)} pictures were read" in thinned.remarks[0]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (encoded(PIXELS)[:200], "is damaged"),
        (encoded(PIXELS, "JPEG")[:-30], "is damaged"),
        (encoded(PIXELS, "GIF"), "is not a PNG or JPEG file"),
        (b"", "is not a PNG or JPEG file"),
        (png(9000, 9000, 8, 0, b""), "has more than 80,000,000 pixels"),
        (png(90000, 90000, 8, 0, b""), "has more than 80,000,000 pixels"),
    ],
    ids=range(6),
)
def test_bad_picture_file_is_named(tmp_path, content, message) -> None:
    (write(tmp_path, {"0/a.png": 1}) / "0" / "b.png").write_bytes(content)
    with pytest.raises(UsageError, match=f"given/0/b.png: {message}"):
        read(folder_samples.open_samples(tmp_path, "data").data)


def test_folders_without_pictures_and_wrongly_packed_ones_are_refused(tmp_path) -> None:
    with pytest.raises(UsageError, match=r"only 1 \.heic file: convert pictures such as a\.heic"):
        folder_samples.open_samples(write(tmp_path, {"a.heic": 1}), "data")
    with pytest.raises(UsageError, match="with the size of each"):
        read(encode_npz({"picture_files": PIXELS.ravel(), "picture_sizes": [1, 2]}))


@pytest.mark.parametrize(("scale", "zero"), [(1 / 255, -128), (1, -128), (1 / 128, 0)])
def test_a_quantised_model_takes_pictures_without_features(scale, zero) -> None:
    steps = Quantization(scale=scale, zero_point=zero)
    spec = TensorSpec(name="x", shape=(1, 3, 8, 16), dtype="int8", quantization=steps)
    found = read(encoded(PIXELS), ModelTensors([spec]))
    assert np.array_equal(found.inputs[0][0, 0], PIXELS.transpose(2, 0, 1).astype(int) - 128)
    assert "as the range of its input suggests" in found.remarks[0]


def test_pixel_scaling_is_never_guessed() -> None:
    normalised = {"dtype": "int8", "quantization": Quantization(scale=0.0186, zero_point=-14)}
    for spec in (INPUT, TensorSpec.model_validate(dict(INPUT) | normalised)):
        with pytest.raises(UsageError, match="how their pixels must be scaled: compile with"):
            read(encoded(PIXELS), ModelTensors([spec]))
    with pytest.raises(UsageError, match="does not have a picture's shape"):
        read(encoded(PIXELS), ModelTensors([SCORES]))


def test_calibration_takes_pictures_frames_or_the_networks_own_input() -> None:
    features = tinymlaas.read_features(KEYS | {"deviation": 255})
    middle = PIXELS[None, :, 4:12]
    for data in (
        encoded(PIXELS),
        encode_npz(PIXELS[None]),
        encode_npz(middle),
        encode_npz(middle / 255),
    ):
        file = ExcerptReader(Excerpt.whole(data))
        found = load_as_features(file, "given", ModelTensors([INPUT]), features, 10)
        np.testing.assert_allclose(found.inputs[0][0], middle / 255, rtol=1e-6)
