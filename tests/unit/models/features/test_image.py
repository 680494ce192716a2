"""A camera's frames become a model's input as the libraries that the manual names compute it."""

from __future__ import annotations

import numpy as np
import pytest
from PIL import Image

import tinymlaas
from tests.support.compiler.onnx_networks import Net
from tests.support.features.descriptions import FORMATS
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import image_front_end
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.models.features.image import encode_camera_frame
from tinymlaas.models.onnx.ort import ort

KEYS = {"kind": "image", "format": "rgb888", "width": 8, "height": 6, "deviation": 1}
RANDOM_SIZES = np.random.RandomState(0).randint(1, 330, (24, 4)).tolist()
SIZES = [(240, 320, 96, 96), (3, 4096, 2, 4095), (1, 1, 5, 7), *RANDOM_SIZES]


def noise(*shape: int) -> np.ndarray:
    return np.random.RandomState(sum(shape)).randint(256, size=shape).astype(np.uint8)


def computed(frame: np.ndarray, size: tuple[int, int] | None = None, **keys) -> np.ndarray:
    height, width = size or frame.shape[:2]
    sizes = {"height": frame.shape[0], "width": frame.shape[1]}
    sizes |= {"input_height": height, "input_width": width}
    return tinymlaas.compute_features(KEYS | sizes | keys, frame)


def by_onnxruntime(pixels: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    net, planes = Net(1, 3, *pixels.shape[:2]), pixels.transpose(2, 0, 1)[None].astype("f4")
    model = net.model(net("Resize", "x", "", "", [1, 3, *size], mode="linear"))
    return ort.InferenceSession(model).run(None, {"x": planes})[0][0].transpose(1, 2, 0)


def test_bilinear_is_within_a_step_of_onnxruntime() -> None:
    for height, width, *size in SIZES:
        frame = noise(height, width, 3)
        assert np.abs(computed(frame, size, resize="fit") - by_onnxruntime(frame, size)).max() < 0.7


@pytest.mark.slow
def test_both_interpolations_match_tensorflow() -> None:
    import tensorflow as tf

    for height, width, *size in SIZES:
        frame = noise(height, width, 3)
        theirs = tf.image.resize(frame, size).numpy()
        assert np.abs(computed(frame, size, resize="fit") - theirs).max() < 0.7
    frame = noise(120, 160, 3)
    nearest = computed(frame, (96, 64), resize="fit", interpolation="nearest")
    assert np.array_equal(nearest, tf.image.resize(frame, (96, 64), "nearest"))


def test_nearest_interpolation_matches_pillow() -> None:
    frame = noise(45, 77, 3)  # no centre falls between two pixels, where floats would decide
    for size in ((32, 32), (64, 16), (128, 128)):
        theirs = Image.fromarray(frame).resize(size[::-1], Image.Resampling.NEAREST)
        assert np.array_equal(computed(frame, size, resize="fit", interpolation="nearest"), theirs)


@pytest.mark.parametrize("upright", [False, True])
def test_crop_takes_the_middle_and_letterbox_adds_borders(upright) -> None:
    def turned(pixels: np.ndarray) -> np.ndarray:
        return pixels.transpose(1, 0, 2) if upright else pixels

    frame = noise(120, 160, 3)
    cropped = turned(computed(turned(frame), (96, 96)))
    assert np.abs(cropped - by_onnxruntime(frame[:, 20:140], (96, 96))).max() < 0.7
    boxed = turned(computed(turned(frame), (96, 96), resize="letterbox", border=114))
    assert np.abs(boxed[12:84] - by_onnxruntime(frame, (72, 96))).max() < 0.7
    assert (boxed[:12] == 114).all()
    assert (boxed[84:] == 114).all()


def test_every_rgb565_value_is_decoded_like_pillow_in_both_byte_orders() -> None:
    words = np.arange(1 << 16, dtype="<u2").reshape(256, 256)
    little = words.view(np.uint8).reshape(256, 256, 2)
    theirs = np.asarray(Image.frombytes("RGB", (256, 256), words.tobytes(), "raw", "BGR;16"))
    ours = computed(little, format="rgb565-le")
    assert np.abs(ours - theirs).max() <= 1
    assert ours[[0, 0xF8, 255], [0, 0, 255]].tolist() == [[0, 0, 0], [255, 0, 0], [255, 255, 255]]
    assert np.array_equal(computed(little[..., ::-1], format="rgb565-be"), ours)
    assert np.array_equal(computed(words, format="rgb565-be"), ours)


def test_yuv_is_decoded_like_pillow_and_grey_equals_its_grey() -> None:
    frame = noise(64, 64, 2)
    planes = [frame[..., 0], frame[:, 0::2, 1].repeat(2, 1), frame[:, 1::2, 1].repeat(2, 1)]
    theirs = Image.frombytes("YCbCr", (64, 64), np.stack(planes, -1).tobytes()).convert("RGB")
    ours = computed(frame, format="yuyv")
    assert np.abs(ours - np.asarray(theirs)).max() <= 1
    assert np.array_equal(computed(frame[..., ::-1], format="uyvy"), ours)
    assert np.array_equal(computed(frame, format="yuyv", channels="grey"), frame[..., :1])
    grey = computed(np.asarray(theirs), channels="grey")[..., 0]
    assert np.array_equal(grey, theirs.convert("L"))


def test_limited_yuv_gives_the_colour_bars_of_bt601() -> None:
    bars = {(235, 128, 128): (255, 255, 255), (16, 128, 128): (0, 0, 0), (81, 90, 240): (255, 0, 0)}
    bars |= {(145, 54, 34): (0, 255, 0), (41, 240, 110): (0, 0, 255)}
    frame = np.array([[[y, u], [y, v]] for y, u, v in bars], np.uint8)
    ours = computed(frame, format="yuyv", yuv_range="limited")[:, 0]
    assert np.abs(ours - [*bars.values()]).max() <= 1


@pytest.mark.parametrize(
    "keys", [*({"format": each} for each in FORMATS), {"format": "uyvy", "yuv_range": "limited"}]
)
def test_picture_round_trips_through_a_camera_frame(keys) -> None:
    picture = noise(6, 4, 1 if keys["format"] == "grey" else 3).repeat(2, 1) * np.ones(3, np.uint8)
    frame = encode_camera_frame(tinymlaas.read_features(KEYS | keys), picture)
    assert np.abs(computed(frame, **keys) - picture).max() <= (5 if "565" in keys["format"] else 2)


def test_mean_and_deviation_are_in_the_order_of_the_models_channels() -> None:
    frame, mean, deviation = noise(6, 8, 3), [103.53, 116.28, 123.675], [57.375, 57.12, 58.395]
    ours = computed(frame, channels="bgr", layout="NCHW", mean=mean, deviation=deviation)
    expected = ((frame[..., ::-1] - np.array(mean)) / deviation).transpose(2, 0, 1)
    assert np.array_equal(ours, expected.astype("f4"))


def test_frames_come_as_bytes_rows_or_batches() -> None:
    frames, keys = noise(4, 6, 8, 3), KEYS | {"input_width": 4, "input_height": 3}
    batch = tinymlaas.compute_features(keys, frames)
    assert batch.shape == (4, 3, 4, 3)
    assert np.array_equal(tinymlaas.compute_features(keys, frames[1].tobytes()), batch[1])
    assert np.array_equal(tinymlaas.compute_features(keys, frames.reshape(4, 6, 24)), batch)
    for wrong in (frames / 255, frames[:, :5], b""):
        with pytest.raises(UsageError, match=r"uint8 of shape \[\.\.\., 6, 8, 3\]"):
            tinymlaas.compute_features(keys, wrong)
    with pytest.raises(UsageError, match="set input_width and input_height"):
        tinymlaas.compute_features(KEYS, frames)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"format": "RGB565"}, 'two byte orders: write format = "rgb565-be"'),
        ({"format": "YUV422"}, 'write format = "yuyv"'),
        ({"format": "yuyv", "width": 7}, "width must be even"),
        ({"deviation": None}, "say how pixels were scaled"),
        ({"mean": [0.5] * 3, "deviation": 0.2}, r"mean = \[127.5, 127.5, 127.5\] and .* \[51\]"),
        ({"mean": [1, 2]}, "mean has 2 numbers"),
        ({"mean": float("nan")}, "mean"),
        ({"deviation": 0}, "deviation"),
        ({"std": 2}, "deviation is given twice"),
        ({"width": 4096, "height": 4096}, "the limit is 6,291,456"),
        ({"border": 114}, 'needs resize = "letterbox"'),
        ({"yuv_range": "limited"}, "does not apply to rgb888"),
        ({"input_width": 4}, "give both"),
        ({"heigth": 4}, 'did you mean "height"'),
        ({"sample_rate": 4}, "docs/reference/front-ends.md lists the keys"),
    ],
)
def test_invalid_image_feature_keys_are_named(keys, message) -> None:
    given = {key: value for key, value in (KEYS | keys).items() if value is not None}
    with pytest.raises(UsageError, match=message):
        tinymlaas.read_features(given)


def settled(shape: tuple, steps: Quantization | None = None, **keys):
    dtype = "int8" if steps else "float32"
    feeds = TensorSpec(name="x", shape=shape, dtype=dtype, quantization=steps)
    return image_front_end(tinymlaas.read_features(KEYS | keys), feeds)


@pytest.mark.parametrize(
    ("shape", "keys", "expected"),
    [
        ((1, 20, 30, 3), {}, (20, 30, "rgb", "channels-last")),
        ((1, 3, 20, 30), {"channels": "BGR"}, (20, 30, "bgr", "channels-first")),
        ((1, 1, 20, 30), {}, (20, 30, "grey", "channels-last")),
        ((20, 30), {"format": "GRAYSCALE"}, (20, 30, "grey", "channels-last")),
        ((1, 600), {"input_height": 20, "input_width": 30}, (20, 30, "grey", "channels-last")),
        ((1, 3, 9, 3), {"layout": "channels-first"}, (9, 3, "rgb", "channels-first")),
    ],
)
def test_model_shape_determines_image_size_channels_and_layout(shape, keys, expected) -> None:
    end = settled(shape, **keys)
    found = end.features
    assert (found.input_height, found.input_width, found.channels, found.layout) == expected
    assert type(end).model_validate_json(end.model_dump_json()) == end


@pytest.mark.parametrize(
    ("shape", "keys", "message"),
    [
        ((1, 3, 9, 3), {}, "can be read in two ways"),
        ((1, 1800), {"input_height": 20, "input_width": 30}, "can be read in two ways"),
        ((1, 600), {}, "If it is a flattened one"),
        ((1, 20, 30, 4), {}, "not one image of 1 or 3 channels"),
        ((2, 20, 30, 3), {}, "not one image"),
        ((1, 20, 30, 3), {"input_height": 30, "input_width": 20}, "20 pixels wide and 30 high"),
        ((1, 20, 30, 3), {"channels": "grey"}, "is channels-last with three"),
        ((1, 20, 30, 1), {"mean": [1, 2, 3]}, "need one number"),
    ],
)
def test_a_shape_that_does_not_fit_is_refused(shape, keys, message) -> None:
    with pytest.raises(UsageError, match=message):
        settled(shape, **keys)


UNIT_RANGE = Quantization(scale=1 / 255, zero_point=-128)


@pytest.mark.parametrize(
    ("keys", "code"),
    [
        ({"deviation": 255}, None),
        ({"mean": 127.5, "deviation": 127.5}, "blind-camera"),
        ({"mean": 101, "deviation": 255}, "pixel-range-differs"),
        ({"mean": 102, "deviation": 255}, "blind-camera"),
        ({"mean": 55, "deviation": 145}, "blind-camera"),  # a fifth at each end
        ({"mean": [0, 0, -110], "deviation": 255}, "blind-camera"),
        ({"deviation": 510}, "pixel-range-differs"),
        ({"deviation": 1}, "blind-camera"),
        ({"deviation": 2550}, "blind-camera"),
        ({"mean": 255, "deviation": 255}, "blind-camera"),
        ({"deviation": [255, 25.5, 255]}, "blind-camera"),
    ],
)
def test_scaling_that_does_not_suit_a_quantised_input_warns_or_stops(keys, code) -> None:
    camera = settled((1, 4, 4, 3), UNIT_RANGE, **keys)
    assert [note.code for note in camera.check_pixel_range()] == [code] * bool(code)
    assert "blind-camera" not in [note.code for note in camera.check_pixel_range(accept_loss=True)]


@pytest.mark.parametrize(("scale", "zero_point"), [(1 / 255, -128), (2 / 255, 0), (1, -128)])
def test_the_scaling_that_a_blind_camera_is_advised_to_take_suits(scale, zero_point) -> None:
    quantization = Quantization(scale=scale, zero_point=zero_point)
    (stop,) = settled((1, 4, 4, 3), quantization, deviation=5000).check_pixel_range()
    advice = {name: stop.fields[name] for name in ("mean", "deviation")}
    assert settled((1, 4, 4, 3), quantization, **advice).check_pixel_range() == ()


def test_camera_frames_cannot_be_streamed() -> None:
    order = {"tenant": "t", "name": "m", "board": "host", "features": KEYS}
    order["model"] = Payload.of(b"model", "t")
    assert CompileOrder.model_validate(order).features.kind == "image"
    with pytest.raises(ValueError, match="cannot be combined with --stream"):
        CompileOrder.model_validate(order | {"stream": 1})
