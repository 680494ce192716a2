"""WAV files as samples. SciPy and Python's `wave` write them, or else the bytes are spelt out."""

from __future__ import annotations

import io
import struct
import wave
from dataclasses import replace

import numpy as np
import pytest
from scipy.io import wavfile

from tests.support.feature_libraries import sound
from tinymlaas import UsageError, compute_features, read_features, read_wav
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, encode_npz, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import (
    load_recording_part,
    split_into_calls,
    split_into_hops,
)
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader

STEPS = sound(1001)
REAL = STEPS / 32768
KEYS = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 200, "hop": 200}
FEEDS = TensorSpec(name="x", shape=(1, 2, 20), dtype="float32")
FRONT_END = front_end(read_features(KEYS), FEEDS, continuous=False, fpu=True)
SCORES = TensorSpec(name="y", shape=(1, 2), dtype="float32")
ENDS = ModelTensors([FRONT_END.input], SCORES, classes=("yes", "no"), front_end=FRONT_END)


def by_scipy(samples: np.ndarray, rate: int = 8000) -> bytes:
    file = io.BytesIO()
    wavfile.write(file, rate, samples)
    return file.getvalue()


def of_24_bits() -> bytes:
    file = io.BytesIO()
    with wave.open(file, "wb") as writer:
        writer.setparams((1, 3, 8000, 0, "NONE", ""))
        writer.writeframes(
            b"".join((int(n) * 256).to_bytes(3, "little", signed=True) for n in STEPS)
        )
    return file.getvalue()


def riff(*chunks: tuple[bytes, bytes], size: int | None = None, magic: bytes = b"RIFF") -> bytes:
    body = b"".join(
        struct.pack("<4sI", kind, len(data) if size is None or kind != b"data" else size)
        + data.ljust(len(data) + len(data) % 2, b"\0")
        for kind, data in chunks
    )
    return magic + struct.pack("<I", len(body) + 4) + b"WAVE" + body


def form(codec: int, width: int, inner: int | None = None) -> tuple[bytes, bytes]:
    plain = struct.pack("<HHIIHH", codec, 1, 8000, 8000 * width, width, 8 * width)
    guid = bytes.fromhex("000000001000800000aa00389b71")
    return b"fmt ", plain + (struct.pack("<HHIH", 22, 8 * width, 4, inner) + guid if inner else b"")


def stating(bits: int, block: int, per_frame: int, codec: int = 1) -> tuple[bytes, bytes]:
    """Return the format of one channel, with a byte rate of `per_frame` bytes for each frame."""
    return b"fmt ", struct.pack("<HHIIHH", codec, 1, 8000, 8000 * per_frame, block, bits)


DATA = b"data", STEPS.tobytes()
FILES = {
    "16": by_scipy(STEPS),
    "24": of_24_bits(),
    "32": by_scipy(STEPS.astype("i4") << 16),
    "float": by_scipy(REAL.astype("f4")),
    "double": by_scipy(REAL),
    "stereo": by_scipy(np.stack([STEPS + 100, STEPS - 100], axis=1)),
    "extensible": riff(form(0xFFFE, 2, 1), DATA),
    "extensible-float": riff(form(0xFFFE, 4, 3), (b"data", REAL.astype("f4").tobytes())),
    "chunks": riff((b"JUNK", b"odd"), form(1, 2), (b"LIST", b"data" * 5), DATA, (b"id3 ", b"xyzw")),
    "pipe": riff(form(1, 2), DATA, size=0xFFFFFFFF),
    "rf64": riff(
        (b"ds64", struct.pack("<QQQI", 0, STEPS.nbytes, STEPS.size, 0)),
        *(form(1, 2), DATA, (b"LIST", b"INFOISFT")),
        size=0xFFFFFFFF,
        magic=b"RF64",
    ),
    "stopped": riff(form(1, 2), DATA, size=0),
    "block-too-large": riff(stating(16, 4, 2), DATA),
    "block-too-small": riff(stating(16, 1, 2), DATA),
    "wrong-byte-rate": riff(stating(16, 2, 1), DATA),
    "24-in-32": riff(stating(24, 4, 4), (b"data", (STEPS.astype("i4") << 16).tobytes())),
}


def loaded(data: bytes, ends: ModelTensors = ENDS):
    return load(ExcerptReader(Excerpt.whole(data)), "a.wav", ends)


@pytest.mark.parametrize("name", FILES)
def test_every_wav_format_gives_the_same_samples(name, tmp_path) -> None:
    (tmp_path / "a.wav").write_bytes(FILES[name])
    samples, rate = read_wav(tmp_path / "a.wav")
    assert (rate, samples.dtype) == (8000, np.float32)
    assert np.array_equal(samples, REAL)
    clips = loaded(FILES[name])
    assert np.array_equal(clips.inputs[0], np.pad(STEPS, (0, 199)).reshape(3, 1, 400))
    assert "a.wav: 199 samples of silence were added at its end" in clips.remarks
    assert ("a.wav: its 2 channels were averaged" in clips.remarks) == (name == "stereo")


def test_8_bit_wav_samples_are_unsigned() -> None:
    clips = loaded(by_scipy(np.array([0, 128, 255], np.uint8))).inputs[0]
    assert clips.ravel()[:4].tolist() == [-32768, 0, 127 * 256, 0]


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (by_scipy(STEPS, 2), "cannot be resampled from 2 Hz to 8,000 Hz"),
        (riff(form(0x2000, 1), DATA), "is damaged, or no recording that can be read"),
        (riff(form(7, 2), DATA), "its format makes no sense"),
        (riff(form(1, 5), DATA), "damaged"),
        (riff(stating(16, 4, 1), DATA), "contradicts itself: 1 × 16 bits .* frames of 4 bytes"),
        (riff(stating(16, 1, 1), DATA), "contradicts itself: 1 × 16 bits .* frames of 1 bytes"),
        (riff(stating(16, 4, 4), DATA), "it says 16 bits, but the samples have more"),
        (riff(stating(32, 8, 8, codec=3), DATA), "contradicts itself: 1 × 32 bits"),
        (riff(form(1, 2), form(1, 1), DATA), "two formats"),
        (riff(form(1, 2), (b"data", b""), (b"LIST", b"INFOISFT")), "holds no samples"),
        (riff(form(1, 2), (b"data", b"")), "holds no samples"),
        (by_scipy(np.array([np.nan], "f4")), "NaN"),
        *((FILES["16"][:length], "no samples") for length in (12, 19, 30, 43, 45)),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_unusable_wav_file_is_reported(data, said) -> None:
    with pytest.raises(UsageError, match=said):
        loaded(data)


def test_model_without_a_front_end_gets_real_samples_and_a_rate_note() -> None:
    found = loaded(FILES["16"], ModelTensors([FEEDS.model_copy(update={"shape": (1, 1001, 1)})]))
    assert np.array_equal(found.inputs[0].ravel(), REAL)
    assert "recorded at 8,000 Hz" in found.remarks[0]
    with pytest.raises(UsageError, match="--features"):
        loaded(FILES["16"], ModelTensors([FEEDS]))


@pytest.mark.parametrize("x", [STEPS, STEPS.astype("i8"), STEPS.astype("f4"), REAL])
def test_audio_arrays_may_be_integer_or_real(x) -> None:
    assert np.array_equal(
        loaded(encode_npz(x[:800].reshape(2, 400))).inputs[0].ravel(), STEPS[:800]
    )


def test_wav_subfolders_give_the_classes(tmp_path) -> None:
    lengths = {"no/a.wav": 300, "no/b.WAV": 500, "yes/c.wav": 400, "_background_noise_/d.wav": 900}
    for name, length in lengths.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(by_scipy(STEPS[:length]))
    (tmp_path / "no/._a.wav").write_bytes(b"macOS")
    found = loaded(open_samples(tmp_path, "data").data)
    assert found.labels.tolist() == [1, 0, 1]
    expected = [np.pad(STEPS[:300], (0, 100)), STEPS[:400], STEPS[:400]]
    assert np.array_equal(found.inputs[0][:, 0], expected)
    assert found.remarks == [
        "a.wav: longer recordings were cut after 400 samples",
        "a.wav: shorter recordings were filled with silence to 400 samples",
    ]


def tone(rate: int, seconds: float, hertz: float = 700) -> np.ndarray:
    return 0.4 * np.sin(2 * np.pi * hertz * np.arange(round(rate * seconds)) / rate)


@pytest.mark.parametrize("rate", [44100, 48000])
def test_another_rate_is_resampled_with_a_note_by_every_reader(rate, tmp_path) -> None:
    path, note = tmp_path / "a.wav", f"audio at {rate:,} Hz was resampled to 8,000 Hz"
    path.write_bytes(by_scipy((tone(rate, 0.2) + tone(rate, 0.2, 5000)).astype("f4"), rate))
    found = loaded(path.read_bytes())
    steps = found.inputs[0].ravel()
    assert np.abs(steps / 32768 - tone(8000, 0.2))[60:-60].max() < 3e-4
    assert f"a.wav: {note}" in found.remarks
    samples, given = read_wav(path, 8000, resample=True)
    assert given == 8000
    assert np.abs(samples * 32768 - steps).max() <= 0.5
    with pytest.warns(UserWarning, match=note):
        assert np.array_equal(compute_features(KEYS, path), compute_features(KEYS, samples))
    with pytest.raises(UsageError, match="give resample=True"):
        read_wav(path, 8000)


def test_each_file_of_a_folder_may_have_its_own_rate(tmp_path) -> None:
    for rate in (4000, 8000, 44100):
        (tmp_path / f"{rate}.wav").write_bytes(by_scipy(tone(rate, 0.1), rate))
    data = open_samples(tmp_path, "data").data
    found = loaded(data)
    assert np.abs(found.inputs[0][:, 0] / 32768 - tone(8000, 0.05))[:, 110:].max() < 3e-4
    assert "to 8,000 Hz, and has nothing above 2,000 Hz" in found.remarks[0]
    with pytest.raises(UsageError, match="different rates, such as 4,000 and 44,100 Hz"):
        loaded(data, ModelTensors([FRONT_END.input]))


WINDOW = Window(inputs=(0,), axis=1, length=800, hop=400)


@pytest.mark.parametrize("window", [None, WINDOW])
def test_wav_file_read_in_parts_equals_the_whole(window) -> None:
    file = Excerpt.whole(by_scipy(np.stack([sound(20000), sound(20000, 1)], axis=1), 44100))
    whole = load_recording_part(file, "a.wav", ENDS, CutSettings(window))
    assert whole.total == len(whole.inputs[0]) == (9 if window else 10)
    parts = [
        load_recording_part(file, "a.wav", ENDS, CutSettings(window, None, n, 14000))
        for n in range(0, 10, 3)[: 3 if window else 4]
    ]
    assert np.array_equal(np.concatenate([each.inputs[0] for each in parts]), whole.inputs[0])
    assert parts[0].remarks == whole.remarks


def test_a_stream_gets_each_file_up_to_its_own_end(tmp_path) -> None:
    for name, length in {"no/a.wav": 300, "yes/b.wav": 1001, "no/c.wav": 800}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(by_scipy(STEPS[:length]))
    file = open_samples(tmp_path, "data").whole()
    found = split_into_hops(
        load_recording_part(file, "d", ENDS, CutSettings(WINDOW, None)), ENDS, WINDOW, "d"
    )
    assert (found.starts, found.ends, found.labels.tolist()) == ((0, 2, 5), [1, 4, 6], [1, 0, 1])
    expected = [np.zeros(500), STEPS[:300], np.zeros(199), STEPS, STEPS[:800]]
    assert np.array_equal(np.ravel(found.samples), np.concatenate(expected))
    assert "shorter than the window of 800 samples" in found.remarks[1]
    two = split_into_hops(
        load_recording_part(file, "d", ENDS, CutSettings(WINDOW, 2)), ENDS, WINDOW, "d", 2
    )
    assert (two.ends, two.labels.tolist()) == ([1, 4], [1, 0])


def test_a_folder_of_one_rate_is_packed_as_rows(tmp_path) -> None:
    for length in (300, 500):
        (tmp_path / f"{length}.wav").write_bytes(by_scipy(STEPS[:length]))
    arrays = dict(np.load(io.BytesIO(open_samples(tmp_path, "data").data)))
    assert arrays.pop("wav_lengths").tolist() == [300, 500]
    assert [array.shape for array in arrays.values()] == [(2, 500), ()]
    assert np.array_equal(loaded(encode_npz(arrays)).inputs[0][1, 0], STEPS[:400])
    for lengths in ([300], [300, 501], [0, 500], [300.0, 500.0]):
        with pytest.raises(UsageError, match="a positive integer for each clip"):
            loaded(encode_npz(arrays | {"wav_lengths": lengths}))


def test_silence_and_unknown_are_classes_and_a_loose_file_is_named(tmp_path) -> None:
    for name in ("_silence_", "_unknown_", "yes"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.wav").write_bytes(FILES["16"])
    labels = np.load(io.BytesIO(open_samples(tmp_path, "data").data))["labels"]
    assert labels.tolist() == ["_silence_", "_unknown_", "yes"]
    (tmp_path / "try.wav").write_bytes(FILES["16"])
    packed = np.load(io.BytesIO(open_samples(tmp_path, "data").data))
    assert packed["labels"].tolist() == labels.tolist()
    assert packed["folder_notes"].tolist() == ["left out try.wav: in no folder of a class"]
    for name in ("u.wav", "v.wav"):
        (tmp_path / name).write_bytes(FILES["16"])
    with pytest.raises(UsageError, match=r"try\.wav is not in a class's folder"):
        open_samples(tmp_path, "data")


RAW = ModelTensors([FEEDS.model_copy(update={"shape": (1, 100)})])


@pytest.mark.parametrize(
    ("rate", "window", "calls"),
    [
        (4000, Window(inputs=(0,), axis=1, length=400, hop=100), 5),
        (40, None, 5),  # without a window the rate counts calls
        (79, None, 10),  # a rounded 80
        (8000, None, 10),  # too many for calls, so it counts samples
    ],
)
def test_a_stream_without_features_takes_audio_at_its_own_rate(rate, window, calls) -> None:
    ends, cut = replace(RAW, sensor=Sensor(rate=rate)), CutSettings(window, stream=True)
    found = load_recording_part(Excerpt.whole(by_scipy(STEPS[:1000])), "a.wav", ends, cut)
    assert len(found.inputs[0]) == calls
    assert ("a.wav: audio at 8,000 Hz was resampled to 4,000 Hz" in found.remarks) == (calls == 5)


def test_stateful_stream_receives_all_of_each_file(tmp_path) -> None:
    for name, length in {"0/a.wav": 250, "1/b.wav": 400}.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_bytes(by_scipy(STEPS[:length]))
    ends, cut = replace(RAW, output=ENDS.output), CutSettings(stream=True)
    part = load_recording_part(open_samples(tmp_path, "data").whole(), "d", ends, cut)
    found = split_into_calls(part, ends, cut, "d")
    assert (found.starts, found.ends, found.labels.tolist()) == ((0, 3), [2, 6], [0, 1])
    assert np.array_equal(np.ravel(found.samples), np.r_[np.zeros(50), REAL[:250], REAL[:400]])
