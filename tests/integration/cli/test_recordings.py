"""Long recordings and folders are run in parts, and give what a single run of each file gives."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from scipy.io import wavfile

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.detection import FEATURES, sound, tone_model, write_wav
from tinymlaas.client.inference import batches, sample_runs
from tinymlaas.contract.progress import Progress
from tinymlaas.data.samples import folder_batches, folder_samples, module_samples

HOP = 320
# The noise estimate of this front end remembers all that it has heard.
MICRO = f'kind = "micro"\nsample_rate = 16000\nhop = {HOP}\nbands = 8\n'


class Stages(Progress):
    def __init__(self) -> None:
        self.seen: list[str] = []

    def stage(self, who: str, what: str) -> None:
        self.seen.append(what)

    def end(self, who: str, how: str) -> None:
        self.seen.append(how)


def _noise(samples: int, seed: int) -> np.ndarray:
    swelling = 3000 * (1.1 + np.sin(np.arange(samples) / 900))
    return (np.random.default_rng(seed).normal(size=samples) * swelling).astype(np.int16)


def _write(path: Path, samples: np.ndarray, rate: int = 16000) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    wavfile.write(path, rate, samples)
    return path


def _compile(cli: Cli, model: bytes, board: str, *options: str) -> None:
    (cli.home / "net.onnx").write_bytes(model)
    built = cli(
        "compile", "net.onnx", "--board", board, "--compiler", "native", "--first", *options
    )
    assert built.status == 0, built.err


def _read_little_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (folder_samples, folder_batches, module_samples):
        monkeypatch.setattr(module, "AT_ONCE", 40 * HOP)
    monkeypatch.setattr(batches, "_PIECE_BYTES", 2 * 30 * HOP)


@pytest.mark.parametrize("board", ["host", "mps2-an386"])
@pytest.mark.slow
def test_stream_state_carries_across_chunks_but_not_across_files(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, board: str
) -> None:
    n = Net(1, 5 * 8)  # a flat input of five frames
    (cli.home / "f.toml").write_text(MICRO)
    _compile(cli, n.model(n.dense("x", 3, 40)), board, "--features", "f.toml", "--stream", "1")
    sounds = [_noise(count, seed) for seed, count in enumerate((9600, 3100, 70 * HOP - 7))]
    alone = []
    for number, noise in enumerate(sounds):
        _write(cli.home / f"clips/{number}.wav", noise)
        _write(cli.home / f"{number}.wav", np.pad(noise, (-len(noise) % HOP, 0)))
        ran = cli("run", f"net-{board}.zip", f"{number}.wav", "--json")
        assert "running" not in ran.err
        alone.append(np.array(ran.json["outputs"]))
    assert len(np.unique(alone[2])) > 100

    _read_little_at_once(monkeypatch)
    module, stages = cli.home / f"net-{board}.zip", Stages()
    key = next(cli.home.rglob("*.pub"), None)
    parts = sample_runs.run_samples(module, cli.home / "2.wav", key=key, progress=stages)
    np.testing.assert_array_equal(parts.outputs, alone[2])
    assert stages.seen == [
        "running samples 1 to 30 of 70",
        "running samples 31 to 60 of 70",
        "running samples 61 to 70 of 70",
        "done",
    ]
    stages.seen.clear()
    together = sample_runs.run_samples(module, cli.home / "clips", key=key, progress=stages)
    np.testing.assert_array_equal(together.outputs, np.concatenate(alone))
    assert "running files 1 to 2 of 3" in stages.seen
    assert "file 3 of 3: running samples 1 to 30 of 70" in stages.seen

    monkeypatch.undo()
    at_once = cli("run", module.name, "clips", "--json").json["outputs"]
    np.testing.assert_array_equal(at_once, np.concatenate(alone))


@pytest.mark.parametrize("stream", [(), ("--stream", "2")])
def test_run_on_a_folder_reports_results_by_file_name(cli: Cli, stream: tuple[str, ...]) -> None:
    (cli.home / "f.toml").write_text(FEATURES)
    for name, tone in {"low/a": "low", "low/b": "high", "high/c": "high"}.items():
        (cli.home / "clips" / name).parent.mkdir(parents=True, exist_ok=True)
        write_wav(cli.home / f"clips/{name}.wav", sound(1, [(0, 1, tone, 0.3)], 4))
    _compile(
        cli, tone_model(), "host", "--features", "f.toml", "--labels", "other,low,high", *stream
    )
    report = cli("run", "net-host.zip", "clips", "--json").json
    assert [(each["file"], each["label"], each["predicted"]) for each in report["files"]] == [
        ("high/c.wav", "high", "high"),
        ("low/a.wav", "low", "low"),
        ("low/b.wav", "low", "high"),
    ]
    each = report["samples"] // 3
    assert [(f["first"], f["samples"]) for f in report["files"]] == [
        (n * each, each) for n in range(3)
    ]
    shown = cli("run", "net-host.zip", "clips").out
    assert "host, 3 files" in shown
    assert "low/b.wav: taken for high" in shown


@pytest.mark.slow
def test_exported_features_calibrate_with_class_name_labels(cli: Cli) -> None:
    (cli.home / "f.toml").write_text(FEATURES)
    (cli.home / "net.onnx").write_bytes(tone_model())
    for tone in ("low", "high"):
        write_wav(cli.home / "a.wav", sound(1, [(0, 1, tone, 0.3)], 4))
        rate, samples = wavfile.read(cli.home / "a.wav")
        _write(cli.home / f"clips/{tone}/a.wav", samples[: 256 + 15 * 128], rate)  # 16 frames
    assert cli("features", "write", "f.toml", "clips").status == 0
    options = ("--features", "f.toml", "--labels", "other,low,high", "--calibration", "clips.npz")
    built = cli(
        "compile",
        "net.onnx",
        "--board",
        "host",
        "--compiler",
        "native",
        "--first",
        *options,
        "--int8",
        "--json",
    )
    assert built.json["quantisation"]["float_accuracy"] == 1
    assert "since that holds features" in built.out + built.err
    assert "not read" not in built.out + built.err


@pytest.mark.wide("windows")
@pytest.mark.parametrize(
    "stream", [(), ("--stream", "4", "--rate", "50")], ids=["windows", "stream"]
)
def test_compile_and_run_take_a_folder_of_logs(cli: Cli, stream: tuple[str, ...]) -> None:
    n = Net(1, 8, 3)
    scores = n("MatMul", "x", np.array([[-1, 1], [0, 0], [0, 0]], "f4"))
    model = n.model(n("Softmax", n("ReduceMean", scores, axes=[1], keepdims=0)))
    (cli.home / "logs").mkdir()
    for name, (level, count) in {"down.1": (-1, 24), "down.2": (1, 8), "up.1": (1, 17)}.items():
        rows = "".join(f"{20 * at},{level},0,0\n" for at in range(count))
        (cli.home / f"logs/{name}.csv").write_text(f"timestamp,accX,accY,accZ\n{rows}")
    samples = ("--calibration", "logs", "--data", "logs") if stream else ("--data", "logs")
    _compile(cli, model, "host", "--labels", "down,up", *samples, *stream)
    report = cli("run", "net-host.zip", "logs", "--json").json
    files = [(each["samples"], each["label"], each["predicted"]) for each in report["files"]]
    counts = (6, 2, 5) if stream else (3, 1, 2)
    assert files == [*zip(counts, ("down", "down", "up"), ("down", "up", "up"), strict=True)]
    assert report["accuracy"] == pytest.approx(2 / 3 if stream else 5 / 6)
    if not stream:
        x, key = np.ones((3, 8, 3)) * [[[1]], [[-1]], [[1]]], next(cli.home.rglob("*.pub"), None)
        pair = sample_runs.run_samples(
            cli.home / "net-host.zip", (x, ["up", "down", "down"]), key=key
        )
        assert pair.accuracy == pytest.approx(2 / 3)
