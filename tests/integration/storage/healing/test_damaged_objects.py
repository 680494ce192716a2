"""Whatever happens to a stored object, the next job delivers the module that it would have."""

from __future__ import annotations

import base64
import contextlib
import io
import json
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.integration.storage.healing.damage import FAULTS, Objects, kind_of
from tests.support.farm import RunningFarm, farm
from tinymlaas import Client
from tinymlaas.system.settings import from_environment

# A job reads these only if it has to build, so the results of builds are deleted with the damage.
INPUTS = (
    "blobs/sha256/*",
    "models/*/summary/*.json",
    "quantisations/*/outcome.json",
    "references/*/*.npz",
    "references/*/*.step",
)
ON_A_LAPTOP = (
    *INPUTS,
    "actions/*/outcome.json",
    "accuracies/*/outcome.json",
    "modules/*/module.zip",
    "modules/*/provenance/*.intoto.jsonl",
)
ON_A_FARM = (
    *ON_A_LAPTOP,
    "modules/*/images/*.tmi",
    "tenants/acme/blobs/*",
    "tenants/acme/modules/*/module.zip",
    "tenants/acme/modules/*/provenance/*.intoto.jsonl",
    "tenants/acme/modules/*/images/*.tmi",
)
_NOT_OF_A_BUILD = re.compile(r"(.*/)?\.|jobs/|pools/|races/|tenants/acme/(history|usage|logs)/")


def make_model_and_samples(seed: int) -> tuple[bytes, bytes]:
    """Return one dense layer, whose weights are most of its file, and labelled samples."""
    random = np.random.default_rng(seed)
    weights = random.normal(size=(32, 4)).astype(np.float32)
    graph = helper.make_graph(
        [helper.make_node("MatMul", ["x", "w"], ["y"])],
        "dense",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["batch", 32])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["batch", 4])],
        [numpy_helper.from_array(weights, "w")],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    x = random.normal(size=(40, 32)).astype(np.float32)
    file = io.BytesIO()
    np.savez(file, x=x, labels=(x @ weights).argmax(1))
    return model.SerializeToString(), file.getvalue()


ORDERS = [make_model_and_samples(seed) for seed in (1, 2)]


class Laptop:
    """Runs jobs, and reads and writes their store without going through tinymlaas."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._settings = replace(from_environment(), store=folder / "store", keys=folder / "keys")

    def connect(self) -> Client:
        return Client.local(self._settings)

    def read_all(self) -> Objects:
        root = self._settings.store
        files = (path for path in root.rglob("*") if path.is_file())
        return {path.relative_to(root).as_posix(): path.read_bytes() for path in files}

    def write(self, path: str, data: bytes | None) -> None:
        file = self._settings.store / path
        if data is None:
            file.unlink()
        else:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)

    def forget(self) -> None:
        """Do nothing, as each job has a client of its own."""


class Farm:
    """The same for a farm."""

    def __init__(self, running: RunningFarm) -> None:
        self.running = running
        self.folder = running.folder
        self._s3 = running.store.client
        self._bucket = running.store.bucket

    @contextlib.contextmanager
    def connect(self) -> Iterator[Client]:
        with pytest.MonkeyPatch.context() as patch:
            for name, value in self.running.environment.items():
                patch.setenv(name, value)
            with Client(tenant="acme") as client:
                yield client

    def read_all(self) -> Objects:
        paths = (
            path for path, _ in self.running.store.paths("") if not _NOT_OF_A_BUILD.match(path)
        )
        return {p: self._s3.get_object(Bucket=self._bucket, Key=p)["Body"].read() for p in paths}

    def write(self, path: str, data: bytes | None) -> None:
        if data is None:
            self._s3.delete_object(Bucket=self._bucket, Key=path)
        else:
            self._s3.put_object(Bucket=self._bucket, Key=path, Body=data)

    def forget(self) -> None:
        """Restart the scheduler, so that it has to read the store."""
        (scheduler,) = self.running.schedulers
        scheduler.kill()
        scheduler.start()
        self.running.await_ready()


class Trial:
    """A place where the first order has been built, and what that has delivered and stored."""

    def __init__(self, place: Laptop | Farm) -> None:
        self.place = place
        self.expected = self.run_job()
        self.good = self.read_store()
        self._others: Objects = {}

    def run_job(self, order: int = 0) -> tuple[object, ...]:
        """Return the verified module of a job, its provenance, and the figures of its race."""
        model, samples = ORDERS[order]
        with self.place.connect() as client:
            options = {"compiler": "native/portable", "calibration": samples, "data": samples}
            job = client.submit(model, "nucleo-l4r5zi", name=f"net{order}", **options).result(900)
            assert job.status == "done", job.reasons
            fetched = client.fetch(job.job_id, self.place.folder / job.job_id)
        winner = job.candidates[job.chosen]
        files = (Path(each).read_bytes() for each in (fetched.module, fetched.provenance))
        failed = [each.reasons for each in job.candidates if each.status == "failed"]
        return *files, winner.flash_bytes, winner.ram_bytes, winner.evaluation, failed

    def read_store(self) -> Objects:
        found = self.place.read_all()
        return {path: data for path, data in found.items() if not _NOT_OF_A_BUILD.match(path)}

    def write_store(self, wanted: Objects) -> None:
        present = self.read_store()
        for path in present | wanted:
            if present.get(path) != wanted.get(path):
                self.place.write(path, wanted.get(path))

    def build_other_order(self) -> None:
        if not self._others:
            self.write_store(self.good)
            self.run_job(order=1)
            self._others = {p: data for p, data in self.read_store().items() if p not in self.good}

    def check(self, kind: str, fault: str) -> None:
        """Damage all objects of one `kind`, and run the first order again."""
        if fault == "swap":
            self.build_other_order()
        objects = self.good | self._others
        genuine = set().union(*(_signed_digests(path, data) for path, data in objects.items()))
        others = [data for path, data in self._others.items() if kind_of(path) == kind] or [b""]
        for number, path in enumerate(each for each in self.good if kind_of(each) == kind):
            FAULTS[fault](objects, path, others[number % len(others)])
        if kind in INPUTS:
            objects = {p: data for p, data in objects.items() if not p.startswith("actions/")}
        if not kind.startswith("tenants/"):  # an intact copy would hide the damage
            objects = {p: data for p, data in objects.items() if "acme/modules/" not in p}
        self.write_store(objects)
        self.place.forget()
        assert self.run_job() == self.expected
        after = self.read_store()
        for path, data in after.items() - objects.items():
            assert _signed_digests(path, data) <= genuine, path
        for path in self.good:
            if path.startswith("tenants/acme/modules/"):
                assert after[path] == self.good[path]


def _signed_digests(path: str, data: bytes) -> set[bytes]:
    if not path.endswith(".intoto.jsonl"):
        return set()
    return set(re.findall(rb"[0-9a-f]{64}", base64.b64decode(json.loads(data)["payload"])))


@pytest.fixture(scope="module")
def on_a_laptop(tmp_path_factory: pytest.TempPathFactory) -> Trial:
    trial = Trial(Laptop(tmp_path_factory.mktemp("laptop")))
    assert set(map(kind_of, trial.good)) == set(ON_A_LAPTOP), "each kind needs its cases"
    return trial


@pytest.fixture(scope="module")
def on_a_farm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    folder = tmp_path_factory.mktemp("farm")
    with farm(folder, ["native"], TINYMLAAS_KEYRING=str(folder / "keys/keyring.json")) as running:
        trial = Trial(Farm(running))
        assert set(map(kind_of, trial.good)) == set(ON_A_FARM), "each kind needs its cases"
        yield trial


def each_case(kinds: tuple[str, ...], *quick: tuple[str, str]) -> Callable:
    cases = [(kind, fault) for kind in kinds for fault in FAULTS]
    marked = [
        pytest.param(*each, marks=() if each in quick else pytest.mark.slow) for each in cases
    ]
    return pytest.mark.parametrize(("kind", "fault"), marked)


@each_case(ON_A_LAPTOP)
@pytest.mark.pairwise(each=1)
def test_a_laptop_heals(on_a_laptop: Trial, kind: str, fault: str) -> None:
    on_a_laptop.check(kind, fault)


@each_case(ON_A_FARM, ("modules/*/module.zip", "edit"), ("modules/*/images/*.tmi", "truncate"))
@pytest.mark.pairwise(each=1)
def test_a_farm_heals(on_a_farm: Trial, kind: str, fault: str) -> None:
    on_a_farm.check(kind, fault)


def test_a_damaged_object_is_named_in_the_log_and_counted(on_a_farm: Trial) -> None:
    kind = "actions/*/outcome.json"  # which both the scheduler and a worker read
    on_a_farm.check(kind, "edit")
    paths = [each for each in on_a_farm.good if kind_of(each) == kind]
    running = on_a_farm.place.running
    for process in (*running.schedulers, *running.workers["native"]):
        log = process.log.read_text()
        assert any(f"{path} was changed" in log for path in paths)
        counted = r'tinymlaas_store_unusable_objects_total\{reason="damaged"\} [1-9]'
        assert re.search(counted, process.get("/metrics")[1])


@pytest.mark.slow
def test_the_next_job_works_when_all_that_the_scheduler_remembers_is_erased(
    on_a_farm: Trial,
) -> None:
    on_a_farm.write_store(on_a_farm.good)
    on_a_farm.run_job()
    on_a_farm.write_store({})
    time.sleep(2)  # for which a scheduler trusts the tenant's copy
    assert on_a_farm.run_job() == on_a_farm.expected
