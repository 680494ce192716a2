"""The command line, curl and plain AMQP send the same inputs to a real farm, and get the same C."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import pickle
import re
import shutil
import subprocess
import tomllib
import uuid
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import onnx
import pika
import pytest

from tests.integration.client.inputs import files
from tests.support.cli.runner import Cli
from tests.support.farm import RunningFarm, farm
from tests.support.quantise.models import with_tensorflow
from tests.support.user_files.archives import zip_files
from tinymlaas.contract.job.training import PACKED_RECORDINGS
from tinymlaas.data.samples.folders.sample_folders import AnyFolder
from tinymlaas.prepare.frameworks.model_folders import MODEL_KINDS
from tinymlaas.storage import keys
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

TOKEN = "the-token-of-tenant-acme"
JOB = {"board": "host", "compiler": "native/portable", "name": "net"}
MODEL_WRITERS = {
    "MLflow": files.write_mlflow,
    "ONNX": files.write_onnx,
    "TFLite": files.write_tflite,
    "C array": files.write_c_array,
}
SAMPLE_WRITERS = {
    "Folder": (files.write_sounds, (800,)),
    "PictureFolder": (files.write_pictures, (8, 8, 1)),
    "LogFolder": (files.write_logs, (64, 3)),
    "ArrayFolder": (files.write_arrays, (8,)),
}
CAMERA = 'kind = "image"\nformat = "rgb888"\nwidth = 8\nheight = 8\ndeviation = 255\n'
KERAS_MODELS = """
import os, keras
model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(2)])
os.mkdir("Keras")
model.save("Keras/net.keras")
open("Keras/README", "w").close()
model.export("SavedModel")
"""


@dataclass
class Entrances:
    """Sends jobs to the farm. Only `command` uses our client."""

    running: RunningFarm
    cli: Cli

    def command(self, *arguments: str | Path) -> dict[str, Any]:
        options = [f"--{name}={value}" for name, value in JOB.items()] + ["--first"]
        url = self.running.schedulers[0].url
        ran = self.cli(*arguments, *options, "--json", "--farm", url, TINYMLAAS_API_TOKEN=TOKEN)
        assert ran.status == 0, ran.out + ran.err
        return read_module((self.cli.home / ran.json["module"]).read_bytes())

    def post(self, route: str = "jobs?wait=600", /, **fields: Path | str) -> dict[str, Any]:
        """Send a form with curl, a folder as one part for each file; return the job's end."""
        parts = []
        for name, value in (JOB | {"first": "true"} | fields).items():
            if isinstance(value, str):
                parts += ["--form-string", f"{name}={value}"]
                continue
            for file in filter(Path.is_file, [value, *value.rglob("*")]):
                parts += ["-F", f"{name}=@{file};filename={file.relative_to(value.parent)}"]
        url = f"{self.running.schedulers[0].url}/v1/{route}"
        command = ["curl", "-sS", "--noproxy", "*", "--oauth2-bearer", TOKEN, url, *parts]
        return json.loads(subprocess.check_output(command))

    def curl(self, **fields: Path | str) -> dict[str, Any]:
        end = self.post(**fields)
        assert end["status"] == "done", end["reasons"]
        return read_module(self.running.store.get(keys.Key(end["module"])))

    def payload(self, file: Path) -> dict[str, str]:
        """Return a file without its name; a small one also without its digest."""
        data = file.read_bytes()
        if len(data) < 48 << 10:
            return {"inline": base64.b64encode(data).decode()}
        digest = hashlib.sha256(data).hexdigest()
        self.running.store.put(keys.tenant_blob("acme", digest), data)
        return {"digest": digest, "reference": f"tenants/acme/blobs/{digest}"}

    def amqp(self, **order: object) -> dict[str, Any]:
        event = {"specversion": "1.0", "type": "tinymlaas.compile.request.v1", "source": "/test"}
        event |= {"id": uuid.uuid4().hex, "data": JOB | order | {"tenant": "acme", "first": True}}
        exchange = f"{self.running.environment['TINYMLAAS_QUEUE_PREFIX']}tinymlaas.requests"
        with pika.BlockingConnection(pika.URLParameters(self.running.amqp_url)) as connection:
            channel = connection.channel()
            reply = channel.queue_declare("", exclusive=True).method.queue
            properties = pika.BasicProperties("application/cloudevents+json", reply_to=reply)
            channel.basic_publish(exchange, "compile.acme", json.dumps(event), properties)
            events = (json.loads(x[2]) for x in channel.consume(reply, inactivity_timeout=600))
            end = next(x["data"] for x in events if x["type"] == "tinymlaas.job.result.v1")
        assert end["state"] == "done", end["reasons"]
        return read_module(self.running.store.get(keys.Key(end["result"]["module"])))


def read_module(data: bytes) -> dict[str, Any]:
    """Return a module's C files, and the digests of the samples that it was made with."""
    with zipfile.ZipFile(io.BytesIO(data)) as module:
        found = {x: module.read(x) for x in module.namelist() if x.endswith((".c", ".h"))}
        origin = json.loads(module.read("record.json")).get("origin", {})
    assert any(name.endswith(".c") for name in found)
    return found | {role: origin.get(role) for role in ("calibration", "data")}


@pytest.fixture(scope="module")
def running() -> Iterator[RunningFarm]:
    variables = {
        "TINYMLAAS_API_TOKENS": f"acme={TOKEN}",
        "TINYMLAAS_SANDBOX_LIMITS": "inspect.memory=512MiB",
    }
    with (
        guardian.scratch_folder("test-inputs") as folder,
        farm(folder, ["native"], **variables) as started,
    ):
        yield started


@pytest.fixture
def send(running: RunningFarm, cli: Cli) -> Entrances:
    cli.environment["TINYMLAAS_KEYRING"] = f"{running.environment['TINYMLAAS_KEYS']}/keyring.json"
    return Entrances(running, cli)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "given").mkdir()
    return tmp_path / "given"


@pytest.fixture(scope="module")
def keras_models(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return with_tensorflow(KERAS_MODELS, tmp_path_factory.mktemp("keras"))


@pytest.mark.parametrize("kind", [each.name for each in MODEL_KINDS if each.on_farm])
def test_each_kind_of_model(kind, send, folder, request) -> None:
    if kind in MODEL_WRITERS:
        MODEL_WRITERS[kind](folder)
    else:
        shutil.copytree(request.getfixturevalue("keras_models") / kind, folder, dirs_exist_ok=True)
    expected = send.command("compile", folder)
    assert send.curl(model=folder) == expected
    assert send.amqp(model=send.payload(files.zip_folder(folder))) == expected


def test_c_array_without_a_folder(send, folder) -> None:
    files.write_c_array(folder)
    expected = send.command("compile", files.TFLITE)
    assert send.curl(model=folder / "model_data.cc") == expected
    assert send.amqp(model=send.payload(folder / "model_data.cc")) == expected


@pytest.mark.parametrize("kind", [each.__name__ for each in get_args(AnyFolder)])
def test_each_kind_of_samples(kind, send, folder, tmp_path) -> None:
    write, shape = SAMPLE_WRITERS[kind]
    write(folder)
    model = tmp_path / "net.onnx"
    onnx.save(files.make_dense_model(shape), model)
    zipped = files.zip_folder(folder)
    # The model is untrained, so it is at chance on these labels.
    flags = ["--calibration", folder, "--data", folder, "--int8", "--accept-loss"]
    fields = {"calibration": zipped, "data": folder, "int8": "true", "accept_loss": "true"}
    samples = send.payload(zipped) | ({"filename": "a.zip"} if kind == "ArrayFolder" else {})
    order = {"calibration": {"samples": samples, "only": True}, "data": samples}
    order["race"] = {"limits": {"accept_loss": True}}
    if kind == "PictureFolder":
        (tmp_path / "camera.toml").write_text(CAMERA)
        flags += ["--features", tmp_path / "camera.toml"]
        fields["features"] = CAMERA
        order["features"] = tomllib.loads(CAMERA)
    expected = send.command("compile", model, *flags)
    assert expected["data"] is not None
    assert send.curl(model=model, **fields) == expected
    assert send.amqp(model=send.payload(model), **order) == expected


def test_unnamed_zip_of_data_is_noticed_after_the_build(send, folder, tmp_path) -> None:
    files.write_logs(folder)
    model = tmp_path / "net.onnx"
    onnx.save(files.make_dense_model((64, 3)), model)
    found = send.amqp(model=send.payload(model), data=send.payload(files.zip_folder(folder)))
    assert found == send.command("compile", model, "--data", folder)


@pytest.mark.parametrize("form", ["folder", "table"])
def test_recordings(form, send, folder, tmp_path) -> None:
    files.write_logs(folder)
    given = folder
    sent = files.zip_folder(folder)
    if form == "table":
        logs = {x: x.read_text().splitlines()[1:] for x in sorted(folder.rglob("*.csv"))}
        rows = (f"{row},{x.parent.name},{x.stem}\n" for x in logs for row in logs[x])
        given = sent = tmp_path / "all.csv"
        given.write_text("ax,ay,az,label,subject\n" + "".join(rows))
    training = {"window": 16, "effort": 0.1}
    flags = ["--window=16", "--effort=0.1", "--rate=50", "--labels=idle,run", "--columns=az,ax"]
    expected = send.command("train", given, *flags)
    fields = {"rate": "50", "classes": "idle,run", "columns": "az,ax", "min_accuracy": "60%"}
    assert send.curl(model=given, training=json.dumps(training), **fields) == expected
    order = {"rate": 50, "classes": ["idle", "run"], "columns": ["az", "ax"]}
    assert send.amqp(model=send.payload(sent), training=training, **order) == expected


def test_repeating_packed_recordings_refuses_another_rate(send, tmp_path) -> None:
    (tmp_path / "packed").write_bytes(PACKED_RECORDINGS)
    fields = {"training": "{}", "columns": "az,ax", "label_column": "3"}
    route = f"jobs/{send.post(model=tmp_path / 'packed', **fields)['job_id']}/repeat"
    assert send.post(route, keep="model", **fields)["status"] == "queued"
    (reason,) = send.post(route, keep="model", rate="25", **fields)["reasons"]
    assert "send the recordings again" in reason


def test_a_zipped_pickle_is_not_loaded(send, folder) -> None:
    from sklearn.tree import DecisionTreeClassifier

    (folder / "model.pkl").write_bytes(pickle.dumps(DecisionTreeClassifier().fit([[0]], [0])))
    (reason,) = send.post(model=files.zip_folder(folder))["reasons"]
    assert re.match(r"model\.pkl: .* a farm does not load .* Send it as ONNX", reason)


def test_a_farm_follows_no_address(send) -> None:
    assert "must be a file" in send.post(model=send.running.schedulers[0].url)["reasons"][0]


def test_archives_past_a_limit_get_one_line_and_spare_the_scheduler(send, tmp_path) -> None:
    def read_peak_kib() -> int:
        status = Path(f"/proc/{send.running.schedulers[0].pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1])

    zeros = bytes(8 << 20)  # 80 of these exceed the sandbox's memory
    archives = {
        "leads out": {"../<b>\x1b[2J\n.onnx": b""},
        "more than 256 MiB": dict.fromkeys(map(str, range(80)), zeros),
        "more than 50000 members": dict.fromkeys(map(str, range(50_001)), b""),
        "nested more than 32 deep": {"a/" * 1000 + "net.onnx": b""},
        "nested archives": {"a.zip": zip_files({"net.onnx": zeros})},
        "holds 2 models": {"<b>\x1b[2J\n.onnx": b"", "b.onnx": b""},
    }
    peaks = []
    for expected, members in archives.items():
        (tmp_path / "a.zip").write_bytes(zip_files(members))
        end = send.post(model=tmp_path / "a.zip")
        (reason,) = end["reasons"]
        assert expected in reason
        assert (end["status"], reason.isprintable()) == ("rejected", True)
        peaks.append(read_peak_kib())
    print("the scheduler's peak memory in KiB:", peaks)
    assert peaks[-1] - peaks[0] < 32 << 10
