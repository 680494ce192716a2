"""`make images` and `make compose` with real engines and our real images, as docs/compose.md says.

It needs root and `scripts/container-engines.sh`; `-s` shows what the commands print. RabbitMQ,
SeaweedFS and Prometheus are the real servers, in the tests' own images. Grafana is in no package
registry, so it does not run. The images have no vendor's source tree.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.build_images import FARM_IMAGES, LOCAL_REGISTRY
from deploy.secrets import POOLS
from tests.integration.deploy.compose import engine
from tests.integration.deploy.images.buildah import Builder
from tests.integration.deploy.node import registry
from tests.integration.deploy.node.node import wait_for
from tests.support.optional import optional
from tests.unit.project.project import DIGITS, ROOT
from tinymlaas import HttpClient
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.running import modules
from tinymlaas.signing.provenance import pool_builder
from tinymlaas.system import files, guardian

pytestmark = pytest.mark.slow

BOARD = "nucleo-l4r5zi"
MODEL = DIGITS / "digits_int8.tflite"
SECONDS = 900.0
COMPOSE = {"podman": "podman-compose", "docker": "docker compose"}
STAND_INS = {
    f"{name.upper()}_IMAGE": f"localhost/{name}" for name in ("rabbitmq", "seaweedfs", "prometheus")
}
WITHOUT_GRAFANA = "services: {grafana: {profiles: [unused]}}\n"
# What a pool is asked for, and how far its module is checked without a source tree.
# TVM emulates this model's integers, so its outputs are only near the reference's.
JOBS = {
    "native": ("native", "verified"),
    "tvm": ("tvm/alone", "near"),
    "tflm": ("tflm/source", "built"),
    "cmsis-nn": ("cmsis-nn/source", "built"),
}


@pytest.fixture(scope="module")
def build_output(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Build all images into the tests' store, ours as a user does; return what that printed."""
    if os.geteuid() != 0:
        pytest.skip(optional("needs root"))
    if not (shutil.which("podman") and (engine.TOOLS / "docker").exists()):
        pytest.skip("needs scripts/container-engines.sh")
    folder, builder = tmp_path_factory.mktemp("build"), Builder(registry.CACHE)
    shutil.copy(Path(sys.executable).with_name("weed"), folder)
    variables = {k: v for k, v in os.environ.items() if not k.startswith("TINYMLAAS_")}
    variables |= {
        "ENGINE": "buildah",
        **engine.write_storage_settings(tmp_path_factory.mktemp("c")),
    }
    with files.lock_folder(registry.CACHE):
        for image in STAND_INS.values():
            arguments = {"IMAGE": image.removeprefix("localhost/")}
            builder.build_named(registry.SERVERS / "Dockerfile", {"weed": folder}, arguments)
        process = subprocess.run(
            [sys.executable, "-m", "deploy.build_images"],
            cwd=ROOT,
            env=variables | {"BASE_IMAGE": builder.base()},
            capture_output=True,
            text=True,
            check=False,
        )
    assert process.returncode == 0, process.stdout[-3000:] + process.stderr[-3000:]
    print(process.stdout[process.stdout.rindex("Built:") :])
    return process.stdout


@dataclass
class ComposeFarm:
    """A farm that `make compose` has started from the copy `checkout` of deploy/."""

    host: engine.EngineHost
    checkout: Path
    summary: str = ""

    def start(self, options: str = "") -> None:
        command = f"python -m deploy.compose {options}"
        printed = self.host.shell(command, self.checkout, **STAND_INS)
        self.summary = printed[printed.index("The farm is ready") :]
        print(self.summary)

    def compose(self, arguments: str) -> str:
        command = f"{COMPOSE[self.host.name]} {arguments}"
        return self.host.shell(command, self.checkout / "deploy" / "compose", **STAND_INS)

    def containers(self) -> dict[str, dict[str, Any]]:
        """Return what the engine says of one container of each service."""
        name = self.host.name
        items = json.loads(self.host.shell(f"{name} inspect $({name} ps --all --quiet)"))
        return {item["Config"]["Labels"]["com.docker.compose.service"]: item for item in items}

    def run_in(self, service: str, command: str) -> str:
        container = self.containers()[service]["Id"]
        return self.host.shell(f"{self.host.name} exec {container} {command}")

    def address_of(self, service: str) -> str:
        (network,) = self.containers()[service]["NetworkSettings"]["Networks"].values()
        return str(network["IPAddress"])

    def client(self, tenant: str = "default") -> HttpClient:
        lines = (self.state / f"tenant-{tenant}.env").read_text()
        url, token = re.findall(r"TINYMLAAS_API_\w+=(\S+)", lines)
        return HttpClient(url, token, patience=300)

    def verify(self, job: str, pool: str, folder: Path) -> str:
        """Wait for a job, check that `pool` has signed its module, and return its verdict."""
        client = self.client()
        result = client.result(job, SECONDS)
        assert result.status is JobState.DONE, (job, result.reasons)
        keyring = self.state / "secrets" / "keys" / "keyring.json"
        policy = modules.SignaturePolicy(keyring=keyring, require_sandbox=True)
        module = modules.verify(Path(client.fetch(job, folder / job).module), demands=policy)
        assert module.builder == pool_builder(pool)
        return str(result.verdict)

    def ask_prometheus(self, path: str) -> Any:
        (url,) = re.findall(r"Prometheus +(\S+)", self.summary)
        return json.loads(get(f"{url}api/v1/{path}"))["data"]

    def query(self, expression: str, label: str) -> dict[str, float]:
        series = self.ask_prometheus(f"query?query={urllib.parse.quote(expression)}")["result"]
        return {item["metric"][label]: float(item["value"][1]) for item in series}

    @property
    def state(self) -> Path:
        return self.checkout / "deploy" / "compose" / "state"


def get(url: str, token: str = "") -> str:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        return str(response.read().decode())


@pytest.fixture(scope="module", params=COMPOSE)
def farm(request: pytest.FixtureRequest, build_output: str) -> Iterator[ComposeFarm]:
    images = [*STAND_INS.values(), *(f"{LOCAL_REGISTRY}/{name}:dev" for name in FARM_IMAGES)]
    with (
        guardian.scratch_folder("compose") as folder,
        engine.opened(request.param, folder, images) as host,
    ):
        checkout = folder / "a clone"
        ignored = shutil.ignore_patterns("state", ".env", "__pycache__")
        for name in ("deploy", "scripts", "examples/digits"):
            shutil.copytree(ROOT / name, checkout / name, ignore=ignored)
        (checkout / "deploy" / "compose" / "compose.override.yaml").write_text(WITHOUT_GRAFANA)
        started = ComposeFarm(host, checkout)
        started.start()
        yield started


@pytest.fixture(autouse=True)
def _new_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client has met no farm yet, and reaches this one without a proxy."""
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "client-keys"))
    monkeypatch.setenv("no_proxy", "*")


def test_the_build_says_what_each_pool_gives(build_output):
    table = build_output.partition("What each pool gives:")[2]
    results = dict(re.findall(r"^  (\S+) +(.*)", table, re.MULTILINE))
    for name in ("native/portable", "tvm/alone"):
        assert "runs and verifies" in results[name]
    for name in ("tflm/source", "cmsis-nn/source"):
        assert results[name].startswith("source code")
    assert "TFLM=FOLDER" in results["tflm/reference"]
    assert "CMSIS_NN=FOLDER" in results["cmsis-nn/arm"]


def test_the_printed_first_job_and_status_page_work(farm):
    commands = farm.summary.partition("Send a first job:")[2].partition("\n\n")[0]
    print(farm.host.shell(f"{commands}\ntinymlaas verify *.zip", farm.checkout))
    url, token = re.findall(r"status page +(\S+) +token: (\S+)", farm.summary)[0]
    assert "default" in get(url, token)


def test_every_pool_builds_and_signs_and_prometheus_counts_it(farm, tmp_path):
    client = farm.client()
    for pool, (compiler, _) in JOBS.items():
        client.submit(MODEL, BOARD, job_id=pool, name=pool.replace("-", "_"), compiler=compiler)
    samples = {"calibration": DIGITS / "calibration_digits.npz", "quantised_only": True}
    client.submit(DIGITS / "digits.onnx", BOARD, job_id="prepare", compiler="native", **samples)
    for pool, (_, verdict) in JOBS.items():
        assert farm.verify(pool, pool, tmp_path) == verdict
    farm.verify("prepare", "native", tmp_path)

    def has_counted_all() -> bool:
        jobs = farm.query("sum by (state) (tinymlaas_jobs_ended_total)", "state")
        tasks = farm.query("sum by (pool) (tinymlaas_worker_tasks_total) > 0", "pool")
        return jobs.get("done", 0) >= len(POOLS) and {*tasks} == {*POOLS}

    wait_for("Prometheus to count the jobs", has_counted_all, 120)
    assert farm.query("sum by (job) (up)", "job") == {
        "tinymlaas-scheduler": 1,
        "tinymlaas-worker": len(POOLS) + 1,  # prepare has two
        "tinymlaas-rabbitmq": 1,
        "tinymlaas-queues": 1,
    }
    rules = (ROOT / "deploy" / "prometheus" / "rules").iterdir()
    groups = [group for path in rules for group in yaml.safe_load(path.read_text())["groups"]]
    loaded = farm.ask_prometheus("rules")["groups"]
    assert sorted(group["name"] for group in loaded) == sorted(group["name"] for group in groups)


def test_a_job_survives_the_death_of_its_workers_container(farm, tmp_path):
    container, address = farm.containers()["worker-tvm"], farm.address_of("worker-tvm")
    client = farm.client()
    client.submit(MODEL, BOARD, job_id="killed", name="killed", compiler="tvm/alone")
    wait_for("a busy worker", lambda: "busy" in get(f"http://{address}:9100/readyz"), pause=0.05)
    # Not with the engine's own `kill`, after which it would not restart the container.
    farm.host.shell(f"kill -KILL {container['State']['Pid']}")
    assert not client.status("killed").final
    assert farm.verify("killed", "tvm", tmp_path) == "near"
    assert farm.containers()["worker-tvm"]["State"]["StartedAt"] != container["State"]["StartedAt"]


def test_a_worker_is_confined_and_only_its_signer_has_the_key(farm):
    status = farm.run_in("worker-tvm", "cat /proc/1/status")
    for line in ("Uid:\t10001", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
        assert line in status
    search = 'sh -c \'find /etc/tinymlaas /run /tmp -name "*.key" -printf "%f\\n" || true\''
    assert farm.run_in("worker-tvm", search) == ""
    assert {*farm.run_in("signer-tvm", search).split()} == {"builder-tvm.key"}
    assert farm.run_in("signer-tvm", "ls /sys/class/net").split() == ["lo"]
    assert "AWS_" not in farm.run_in("signer-tvm", "env")


def test_the_store_is_reached_only_by_s3_and_with_credentials(farm):
    assert farm.run_in("seaweedfs", "ls /sys/class/net").split() == ["lo"]
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(f"http://{farm.address_of('s3')}:8333/tinymlaas/")


def test_ports_are_published_on_localhost_only(farm):
    published = {
        service: binding["HostIp"]
        for service, container in farm.containers().items()
        for bindings in (container["HostConfig"]["PortBindings"] or {}).values()
        for binding in bindings or ()
    }
    assert published == {"scheduler": "127.0.0.1", "prometheus": "127.0.0.1"}


def test_data_and_keys_outlast_the_containers_and_a_tenant_can_be_added(farm, tmp_path):
    farm.client().submit(MODEL, BOARD, job_id="stored", name="stored", compiler="tvm/alone")
    farm.verify("stored", "tvm", tmp_path / "before")
    summary, scheduler = farm.summary, farm.containers()["scheduler"]["Id"]
    farm.start()
    assert (farm.summary, farm.containers()["scheduler"]["Id"]) == (summary, scheduler)

    farm.start("--tenant lab")
    assert farm.client("lab").tenant == "lab"
    farm.compose("down")
    assert farm.host.shell(f"{farm.host.name} ps --all --quiet") == ""
    farm.start()
    farm.verify("stored", "tvm", tmp_path / "after")
    farm.client("lab").submit(MODEL, BOARD, job_id="first", compiler="tvm/alone")
    assert farm.client("lab").result("first", SECONDS).status is JobState.DONE
