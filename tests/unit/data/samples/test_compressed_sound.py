"""FLAC, Ogg and telephone codecs as recordings."""

from __future__ import annotations

import io
import struct

import numpy as np
import pytest
import soundfile

from tinymlaas import Failure, UsageError, inspect_data, read_wav, sandbox
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import IndexFile, ModelTensors, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats import compressed_sound
from tinymlaas.data.samples.formats import sound as sound_module
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.sound import open_sound
from tinymlaas.data.samples.module_samples import load_in_parts
from tinymlaas.data.samples.sandboxed import read_samples
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.system.sandbox_choice import use_sandbox

RATE = 8000
# The suffix, libsndfile's name for the codec, and the largest mean error.
FORMATS = [
    ("flac", "PCM_16", 2e-5),
    ("ogg", "VORBIS", 0.02),
    ("ogg", "OPUS", 0.02),
    ("wav", "ULAW", 0.01),
    ("wav", "ALAW", 0.01),
    ("wav", "IMA_ADPCM", 0.02),
]


def make_tone(hertz: float, count: int = RATE) -> np.ndarray:
    return 0.5 * np.sin(2 * np.pi * hertz * np.arange(count) / RATE)


def write_classes(folder, suffix: str) -> None:
    for name, hertz in (("low", 300), ("high", 1500)):
        (folder / name).mkdir(exist_ok=True)
        for take in range(5):
            soundfile.write(folder / name / f"{take}.{suffix}", make_tone(hertz + 37 * take), RATE)


@pytest.mark.parametrize(("suffix", "codec", "tolerance"), FORMATS)
def test_each_codec_gives_the_sound_as_a_whole_and_in_parts(suffix, codec, tolerance, tmp_path):
    path = tmp_path / f"a.{suffix}"
    tone = make_tone(311, 5 * RATE)
    soundfile.write(path, np.stack([tone * 1.2, tone * 0.8], axis=1), RATE, codec)
    samples, rate = read_wav(path)
    assert rate == RATE
    assert np.abs(samples[: len(tone)] - tone).mean() < tolerance
    with use_sandbox(False), open_sound(path) as sound:
        for start in (*range(1, 39_000, 1777), len(samples) - 500):
            np.testing.assert_allclose(
                sound.read_mono(start, 500), samples[start:][:500], atol=1e-4
            )


def test_mu_law_has_the_values_of_g711(tmp_path):
    # ITU-T G.711, table 2a: the codes are inverted, and the largest value is 8031 of 8192.
    fields = struct.pack("<IHHIIHH", 16, 7, 1, RATE, RATE, 1, 8)
    unclosed = b"RIFF\0\0\0\0WAVEfmt " + fields + b"data\0\0\0\0" + bytes([0xFF, 0x80, 0x00, 0xFE])
    (tmp_path / "a.wav").write_bytes(unclosed)
    assert (read_wav(tmp_path / "a.wav")[0] * 8192).tolist() == [0, 8031, -8031, 2]


def test_a_folder_is_decoded_in_the_sandbox_in_batches(tmp_path, monkeypatch):
    write_classes(tmp_path, "flac")
    calls = []
    call = sandbox.call
    monkeypatch.setattr(sandbox, "call", lambda *a, **k: calls.append(a) or call(*a, **k))
    monkeypatch.setattr(soundfile, "SoundFile", None)
    summary = inspect_data(tmp_path)
    assert (summary.files, summary.classes) == (10, ("high", "low"))
    assert len(calls) == 2  # for the headers, and for the samples


@pytest.mark.parametrize("way", ["whole", "parts", "takes"])
def test_a_longer_file_is_not_sent_to_the_sandbox_more_often(way, tmp_path, monkeypatch):
    monkeypatch.setattr(sound_module, "_AT_ONCE", 500)
    calls = []
    decode = compressed_sound.decode
    monkeypatch.setattr(compressed_sound, "decode", lambda *a: calls.append(a) or decode(*a))
    path = tmp_path / "a.flac"
    for seconds in (2, 20):
        steps = np.random.default_rng(0).integers(-9999, 9999, seconds * RATE, np.int16)
        soundfile.write(path, steps, RATE)
        calls.clear()
        with use_sandbox(False):
            np.testing.assert_array_equal(read_steps(path, way, seconds), steps)
        assert len(calls) <= 12


def read_steps(path, way: str, seconds: int) -> np.ndarray:
    if way == "whole":
        return read_wav(path)[0] * 32768
    if way == "parts":
        tensors = ModelTensors([TensorSpec(name="x", shape=(1, 100), dtype="int16")])
        cut = CutSettings(at_once=500)
        parts = load_in_parts(open_samples(path, "data"), tensors, cut, sandboxed=False)
        return np.ravel([sample for part, _ in parts for sample in part.samples])
    rows = "".join(f"a.flac,{'ab'[take % 2]},{take},{take + 1}\n" for take in range(seconds))
    index = IndexFile("takes.csv", f"file,label,start,end\n{rows}".encode())
    return np.load(io.BytesIO(open_samples(path.parent, "data", index=index).data))["x"].ravel()


def test_a_flac_file_or_folder_gives_a_models_samples(tmp_path):
    write_classes(tmp_path, "flac")
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 4000), dtype="float32")])
    clips = read_samples(open_samples(tmp_path / "low/0.flac", "data"), tensors).samples
    assert np.abs(np.ravel(clips) - make_tone(300)).max() < 1e-4
    clips = read_samples(open_samples(tmp_path, "data", labelled=False), tensors).samples
    assert np.abs(clips[0][0] - make_tone(1500, 4000)).max() < 1e-4


def test_recordings_that_were_converted_to_wav_are_read_once(tmp_path):
    write_classes(tmp_path, "ogg")
    write_classes(tmp_path, "wav")
    (tmp_path / "low/0.wav").rename(tmp_path / "low/0.ogg.wav")
    (tmp_path / "low/1.wav").unlink()
    assert inspect_data(tmp_path).files == 10


def test_one_damaged_file_of_a_batch_is_left_out_by_its_name(tmp_path):
    write_classes(tmp_path, "flac")
    path = tmp_path / "low/2.flac"
    path.write_bytes(path.read_bytes()[:3000])
    summary = inspect_data(tmp_path)
    assert summary.recordings == 9
    assert any("2.flac: is damaged" in note for note in summary.notes)


def test_a_small_file_that_claims_hours_of_sound_is_refused(tmp_path):
    path = tmp_path / "a.flac"
    soundfile.write(path, make_tone(300), RATE)
    content = path.read_bytes()
    # RFC 9639, 8.2: these are the low 32 bits of the count of samples.
    path.write_bytes(content[:22] + (1 << 30).to_bytes(4, "big") + content[26:])
    with pytest.raises(UsageError, match="more than 268,435,456 samples"):
        read_wav(path)


def test_a_system_without_a_sandbox_decodes_only_if_the_user_agrees(tmp_path, monkeypatch):
    soundfile.write(tmp_path / "a.flac", make_tone(300), RATE)
    soundfile.write(tmp_path / "b.wav", make_tone(300), RATE)
    monkeypatch.setattr(compressed_sound, "is_linux", lambda: False)
    assert read_wav(tmp_path / "b.wav")[1] == RATE
    with pytest.raises(Failure, match="set TINYMLAAS_NO_SANDBOX=1"):
        read_wav(tmp_path / "a.flac")
    monkeypatch.setenv("TINYMLAAS_NO_SANDBOX", "1")
    assert read_wav(tmp_path / "a.flac")[1] == RATE


def test_a_small_file_cannot_fill_the_memory_by_stating_a_low_rate(tmp_path):
    soundfile.write(tmp_path / "a.flac", np.zeros(300_000, np.int16), 16)
    with pytest.raises(UsageError, match="268,435,456 samples once it is resampled from 16 Hz"):
        read_wav(tmp_path / "a.flac", 16000, resample=True)
    with open_sound(tmp_path / "a.flac") as sound:
        assert len(sound.read_resampled(16000, max_samples=10)) == 10


@pytest.mark.parametrize("suffix", ["flac", "ogg", "wav"])
def test_samples_that_look_like_a_file_reach_no_parser_outside_the_sandbox(suffix, tmp_path):
    soundfile.write(tmp_path / f"inner.{suffix}", make_tone(300), RATE)
    content = (tmp_path / f"inner.{suffix}").read_bytes()
    steps = np.frombuffer(content, "<i2", len(content) // 2)
    soundfile.write(tmp_path / "a.wav", steps, RATE)
    np.testing.assert_array_equal(read_wav(tmp_path / "a.wav")[0] * 32768, steps)


@pytest.mark.parametrize("channels", [1, 2])
@pytest.mark.parametrize(("is_piped", "tag_bytes"), [(True, 0), (False, 70_000), (True, 300)])
def test_flac_is_read_from_a_pipe_and_behind_a_tag(
    is_piped, tag_bytes, channels, tmp_path, monkeypatch
):
    monkeypatch.setattr(compressed_sound, "_MAX_PAGE_FRAMES", 7000)
    plain = tmp_path / "plain.flac"
    soundfile.write(plain, np.tile(make_tone(311, 3 * RATE)[:, None], channels), RATE)
    content = bytearray(plain.read_bytes())
    if is_piped:  # STREAMINFO then has zeros for the 36 bits of the length, and for the checksum
        content[21] &= 0xF0
        content[22:42] = bytes(20)
    if tag_bytes:
        size = bytes(tag_bytes >> shift & 127 for shift in (21, 14, 7, 0))
        content[:0] = b"ID3\4\0\0" + size + bytes(tag_bytes)
    path = tmp_path / "data"  # a worker gets no suffix
    path.write_bytes(content)
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, RATE), dtype="float32")])
    with use_sandbox(False):
        expected, _ = read_wav(plain)
        np.testing.assert_array_equal(read_wav(path)[0], expected)
        with open_sound(path) as sound:
            np.testing.assert_array_equal(sound.read_mono(6500, 9000), expected[6500:15_500])
        file = open_samples(path, "data")
        clips = load(ExcerptReader(file.whole()), file.name, tensors).inputs[0]
        np.testing.assert_allclose(clips.ravel(), expected, atol=1e-4)
        path.write_bytes(content[:-900])
        with pytest.raises(UsageError, match="is damaged"):
            read_wav(path)
