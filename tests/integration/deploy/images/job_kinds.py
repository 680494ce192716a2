"""One small job of each kind that a default farm serves, for a farm in any kind of container.

The files go to the HTTP API as they are, as with curl, so that the farm's own images read them.
Only `measure` is missing from the kinds of task, since it needs a physical board.
"""

from __future__ import annotations

import io
import subprocess
import sys
import zipfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import cbor2
import numpy as np
import requests
from PIL import Image

from tests.support.detectors import colour_detector
from tests.support.project.project import DIGITS
from tinymlaas import HttpClient
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.results.report import CandidateReport

BOARD = "nucleo-l4r5zi"
SECONDS = 900.0
_SAVE_KERAS_MODEL = """
import sys, keras
keras.utils.set_random_seed(0)
keras.Sequential([keras.Input((8,)), keras.layers.Dense(4, "softmax")]).save(sys.argv[1])
"""
_CAMERA = '{"kind": "image", "width": 128, "height": 96, "format": "rgb888", "deviation": 255}'


@dataclass(frozen=True)
class FarmUser:
    """A tenant of the farm at `url`, who keeps files in `folder`."""

    url: str
    token: str
    folder: Path

    def run_job(self, files: Mapping[str, Path | tuple[str, bytes]], **fields: str) -> JobStatus:
        """Send a job, wait until it is done, and fetch its module, which verifies its signature."""
        uploads = {
            field: (file.name, file.read_bytes()) if isinstance(file, Path) else file
            for field, file in files.items()
        }
        fields = {"board": BOARD, "compiler": "native", **fields}
        job_id = self.request("POST", "/v1/jobs", data=fields, files=uploads).json()["job_id"]
        with HttpClient(self.url, self.token, patience=300) as client:
            status = client.result(job_id, SECONDS)
            assert status.status is JobState.DONE, status.reasons
            assert not [c.reasons for c in status.candidates if c.status.value == "failed"]
            client.fetch(job_id, self.folder / job_id)
        return status

    def request(self, method: str, path: str, **options: object) -> requests.Response:
        with requests.Session() as session:
            session.trust_env = False  # the farm is on this machine, and needs no proxy
            session.headers["Authorization"] = f"Bearer {self.token}"
            response = session.request(method, self.url.rstrip("/") + path, **options)
        assert response.ok, response.text
        return response


def winner_of(status: JobStatus) -> CandidateReport:
    assert status.chosen is not None
    return status.candidates[status.chosen]


def zip_files(name: str, members: Mapping[str, bytes]) -> tuple[str, bytes]:
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        for path, data in members.items():
            archive.writestr(path, data)
    return name, content.getvalue()


def make_takes() -> dict[str, np.ndarray]:
    """Return four takes of a slow and of a fast motion at 50 Hz, by their paths without suffix."""
    random, times = np.random.default_rng(0), np.arange(500)[:, None] / 50
    return {
        f"{label}/{take}": np.sin(2 * np.pi * hertz * times + [0, 1, 2])
        + random.normal(0, 0.2, (500, 3))
        for label, hertz in (("slow", 1), ("fast", 6))
        for take in range(4)
    }


def build_with(compiler: str, verdict: str) -> Callable[[FarmUser], None]:
    def build(user: FarmUser) -> None:
        status = user.run_job({"model": DIGITS / "digits_int8.tflite"}, compiler=compiler)
        assert (winner_of(status).compiler, status.verdict) == (
            compiler.partition("/")[0],
            verdict,
        )

    return build


def quantise_and_evaluate(user: FarmUser) -> None:
    files = {
        "model": DIGITS / "digits.onnx",
        "calibration": DIGITS / "calibration_digits.npz",
        "data": DIGITS / "test_digits.npz",
    }
    winner = winner_of(user.run_job(files, quantised_only="true"))
    assert winner.quantised
    assert winner.accuracy > 0.9


def compress(user: FarmUser) -> None:
    files = {
        "model": DIGITS / "digits.onnx",
        "calibration": DIGITS / "calibration_digits.npz",
        "data": DIGITS / "test_digits.npz",
    }
    int8_bytes = winner_of(user.run_job(files, quantised_only="true")).flash_bytes
    limit = int8_bytes * 9 // 10
    winner = winner_of(user.run_job(files, max_loss="20%", max_flash=str(limit)))
    assert winner.compression is not None
    assert winner.flash_bytes <= limit


def convert_keras(user: FarmUser) -> None:
    model = user.folder / "dense.keras"
    subprocess.run([sys.executable, "-c", _SAVE_KERAS_MODEL, model], check=True)
    np.save(samples := user.folder / "samples.npy", np.random.default_rng(0).normal(size=(64, 8)))
    status = user.run_job({"model": model, "calibration": samples}, quantised_only="true")
    assert winner_of(status).quantised


def train_on_csv(user: FarmUser) -> None:
    logs = {
        f"{path}.csv": "\n".join(["x,y,z", *(",".join(map(str, row)) for row in take.round(3))])
        for path, take in make_takes().items()
    }
    recordings = zip_files("motion.zip", {path: text.encode() for path, text in logs.items()})
    status = user.run_job({"model": recordings}, training='{"effort": 0.3}', rate="50")
    assert status.training is not None
    assert not status.reasons  # such as that it has learnt nothing


def train_anomaly_detector_on_cbor(user: FarmUser) -> None:
    sensors = [{"name": name, "units": "m/s2"} for name in "xyz"]
    samples = {
        f"{path}.cbor": cbor2.dumps(
            {"payload": {"interval_ms": 20, "sensors": sensors, "values": take.tolist()}}
        )
        for path, take in make_takes().items()
    }
    training = '{"normal": "slow", "effort": 0.3}'
    status = user.run_job({"model": zip_files("motion.zip", samples)}, training=training)
    assert status.training is not None
    assert not status.reasons


def make_frame() -> np.ndarray:
    pixels = np.zeros((96, 128, 3), np.uint8)
    pixels[24:48, 32:64, 0] = 255
    return pixels


def read_pictures(user: FarmUser) -> None:
    Image.fromarray(make_frame()).save(picture := io.BytesIO(), "PNG")
    files = {
        "model": ("camera.onnx", colour_detector()),
        "data": zip_files("pictures.zip", {"square.png": picture.getvalue()}),
    }
    assert user.run_job(files, features=_CAMERA).verdict == "verified"


def draw_boxes(user: FarmUser) -> None:
    np.save(frames := user.folder / "frames.npy", make_frame()[None])
    files = {"model": ("camera.onnx", colour_detector()), "data": frames}
    status = user.run_job(files, features=_CAMERA)
    report = user.request("GET", f"/v1/jobs/{status.job_id}/report?with_data=true")
    assert "data:image/jpeg" in report.text


def time_on_the_worker(user: FarmUser) -> None:
    status = user.run_job({"model": DIGITS / "digits_int8.tflite"}, board="host", max_time="1s")
    assert winner_of(status).milliseconds > 0


JOB_KINDS: dict[str, Callable[[FarmUser], None]] = {
    "native": build_with("native", "verified"),
    "tvm": build_with("tvm/alone", "verified"),
    "tflm": build_with("tflm/source", "built"),
    "cmsis-nn": build_with("cmsis-nn/source", "built"),
    "quantise": quantise_and_evaluate,
    "compress": compress,
    "keras": convert_keras,
    "train": train_on_csv,
    "anomaly": train_anomaly_detector_on_cbor,
    "pictures": read_pictures,
    "detector": draw_boxes,
    "time": time_on_the_worker,
}
