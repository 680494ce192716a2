"""A farm's life with real engines and our real images, by the commands of docs/farm/compose.md.

It needs root and `scripts/container-engines.sh`; `-s` shows the steps. RabbitMQ, SeaweedFS and
Prometheus are the real servers, in the tests' own images. Grafana is in no package registry, so it
does not run. The images have no vendor's source tree.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import boto3
import pika
import pytest
import yaml
from botocore.exceptions import ClientError

from deploy.build_images import FARM_IMAGES, LOCAL_REGISTRY
from deploy.secrets import POOLS
from tests.integration.deploy.compose import engine
from tests.integration.deploy.compose.clone import COMPOSE, RELEASE_TAG, RELEASES, Clone, get
from tests.integration.deploy.images.buildah import Builder
from tests.integration.deploy.images.default_images import build_default_images
from tests.integration.deploy.images.job_kinds import JOB_KINDS, FarmUser
from tests.integration.deploy.node import registry
from tests.integration.deploy.node.node import wait_for
from tests.support.optional import optional
from tests.support.project.project import DIGITS, ROOT
from tinymlaas import __version__
from tinymlaas.system import files, guardian

pytestmark = pytest.mark.slow

BOARD = "nucleo-l4r5zi"
MODEL = DIGITS / "digits_int8.tflite"
# Nothing listens there, in the machine's own network or in a container's.
PROXY = "http://127.0.0.1:3128"
DEFAULT_PORTS = {("scheduler", "127.0.0.1", "9100"), ("prometheus", "127.0.0.1", "9090")}
STAND_INS = {
    f"{name.upper()}_IMAGE": f"localhost/{name}" for name in ("rabbitmq", "seaweedfs", "prometheus")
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
    with files.lock_folder(registry.CACHE):
        for image in STAND_INS.values():
            arguments = {"IMAGE": image.removeprefix("localhost/")}
            builder.build_named(registry.SERVERS / "Dockerfile", {"weed": folder}, arguments)
    output = build_default_images(tmp_path_factory.mktemp("settings"))
    print(output[output.rindex("Built:") :])
    return output


@pytest.fixture(params=COMPOSE)
def farm(request: pytest.FixtureRequest, build_output: str) -> Iterator[Clone]:
    """An empty folder for a clone, on a machine whose engine has the images."""
    images = [*STAND_INS.values(), *(f"{LOCAL_REGISTRY}/{name}:dev" for name in FARM_IMAGES)]
    with (
        guardian.scratch_folder("compose") as folder,
        engine.opened(request.param, folder, images) as host,
    ):
        host.variables |= STAND_INS
        yield Clone(host, folder / "a clone")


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


def test_a_farm_lives_through_an_upgrade_a_reboot_and_a_restore(farm):
    for step in (
        install_a_release,
        refuse_a_second_clone,
        upgrade,
        clean_the_clone,
        run_each_kind_of_job,
        check_prometheus,
        check_isolation,
        kill_a_busy_worker,
        reboot,
        add_tenants_during_a_build,
        publish_over_amqp,
        remove_and_renew_tenants,
        remove_old_work_at_night,
        rotate_a_key,
        back_up,
        refuse_a_restore_beside_the_farm,
        move_the_clone_and_lose_its_state,
        restore_a_lost_state,
        restore_on_an_empty_machine,
    ):
        began = time.monotonic()
        step(farm)
        print(f"{step.__name__}: {time.monotonic() - began:.0f} s", flush=True)


def install_a_release(farm: Clone) -> None:
    farm.check_out_release()
    farm.leave_out_grafana()
    farm.build_release_images()
    farm.shell(f"TAG={RELEASE_TAG} make compose")
    version, _ = RELEASES[farm.host.name]
    assert version in farm.run_in("scheduler", "python -m tinymlaas --version")
    farm.client().submit(MODEL, BOARD, job_id="first", name="first", compiler="native")
    assert farm.verify("first", "native") == "verified"
    shutil.copytree(farm.folder / "fetched" / "first", farm.host.folder / "first")


def refuse_a_second_clone(farm: Clone) -> None:
    """The second clone has no keys at first, and then its own."""
    other = Clone(farm.host, farm.host.folder / "second clone")
    other.check_out_this_version()
    other.leave_out_grafana()
    start_times = farm.start_times()
    assert str(farm.home) in expect_refusal(other)
    assert not other.state.exists()
    other.shell("python -m deploy.secrets --out deploy/compose/state/secrets --tenant default")
    assert "has other keys" in expect_refusal(other)
    assert farm.services_started_since(start_times) == set()


def expect_refusal(clone: Clone) -> str:
    process = clone.host.run("make compose", clone.folder)
    assert process.returncode != 0
    assert "make compose RESTORE=FOLDER" in process.stderr, process.stderr
    return process.stderr


def upgrade(farm: Clone) -> None:
    """`build_output` has run `make images`. From here on, the company has a proxy."""
    volumes = farm.shell(f"{farm.host.name} volume ls --quiet | sort")
    token = farm.read_variables()["TINYMLAAS_API_TOKEN"]
    keys = {path: path.read_bytes() for path in (farm.state / "secrets" / "keys").glob("*.*")}
    farm.client().submit(MODEL, BOARD, job_id="unfinished", name="unfinished", compiler="native")
    farm.host.use_proxy(PROXY)
    farm.check_out_this_version()
    farm.follow_manual("make compose BACKUP=../before-the-upgrade")
    farm.follow_manual("make compose")
    assert __version__ in farm.run_in("scheduler", "python -m tinymlaas --version")
    assert PROXY in farm.run_in("worker-tvm", "env")
    assert farm.shell(f"{farm.host.name} volume ls --quiet | sort") == volumes
    assert farm.read_variables()["TINYMLAAS_API_TOKEN"] == token
    assert {path: path.read_bytes() for path in keys} == keys
    for job in ("first", "unfinished"):
        assert farm.verify(job, "native") == "verified"

    summary, start_times = farm.summary, farm.start_times()
    farm.follow_manual("make compose")
    assert (farm.summary, farm.services_started_since(start_times)) == (summary, set())
    assert "has other keys" in expect_refusal(Clone(farm.host, farm.host.folder / "second clone"))


def clean_the_clone(farm: Clone) -> None:
    folder, start_times = farm.state.resolve(), farm.start_times()
    assert not folder.is_relative_to(farm.folder)
    farm.shell("git init --quiet && git clean --force -d -X deploy/compose/state && rm -r .git")
    assert not farm.state.is_symlink()
    assert str(farm.home) in expect_refusal(Clone(farm.host, farm.host.folder / "second clone"))
    farm.follow_manual("make compose")
    assert (farm.state.resolve(), farm.services_started_since(start_times)) == (folder, set())


def run_each_kind_of_job(farm: Clone) -> None:
    commands = farm.summary.partition("Send a first job:")[2].partition("\n\n")[0]
    farm.shell(f"{commands}\ntinymlaas verify *.zip")
    url, token = re.findall(r"status page +(\S+) +token: (\S+)", farm.summary)[0]
    assert "default" in get(url, token)

    variables = farm.read_variables()
    user = FarmUser(variables["TINYMLAAS_API_URL"], variables["TINYMLAAS_API_TOKEN"], farm.folder)
    for run_job in JOB_KINDS.values():
        run_job(user)


def check_prometheus(farm: Clone) -> None:
    def has_counted_all() -> bool:
        jobs = farm.query("sum by (state) (tinymlaas_jobs_ended_total)", "state")
        tasks = farm.query("sum by (pool) (tinymlaas_worker_tasks_total) > 0", "pool")
        return jobs.get("done", 0) >= len(POOLS) and {*tasks} == {*POOLS}

    wait_for("Prometheus to count the jobs", has_counted_all, 120)
    # The series `up` would still count the containers that the upgrade has replaced.
    targets = farm.ask_prometheus("targets")["activeTargets"]
    assert Counter(target["labels"]["job"] for target in targets if target["health"] == "up") == {
        "tinymlaas-scheduler": 1,
        "tinymlaas-worker": len(POOLS) + 1,  # prepare has two
        "tinymlaas-seaweedfs": 1,
        "tinymlaas-rabbitmq": 1,
        "tinymlaas-queues": 1,
    }
    rules = (ROOT / "deploy" / "prometheus" / "rules").iterdir()
    groups = [group for path in rules for group in yaml.safe_load(path.read_text())["groups"]]
    loaded = farm.ask_prometheus("rules")["groups"]
    assert sorted(group["name"] for group in loaded) == sorted(group["name"] for group in groups)


def check_isolation(farm: Clone) -> None:
    status = farm.run_in("worker-tvm", "cat /proc/1/status")
    for line in ("Uid:\t10001", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
        assert line in status
    search = 'sh -c \'find /etc/tinymlaas /run /tmp -name "*.key" -printf "%f\\n" || true\''
    assert farm.run_in("worker-tvm", search) == ""
    assert {*farm.run_in("signer-tvm", search).split()} == {"builder-tvm.key"}
    assert "AWS_" not in farm.run_in("signer-tvm", "env")
    assert farm.run_in("signer-tvm", "ls /sys/class/net").split() == ["lo"]
    # proc_net_tcp(5): the second column is the local address, and the state 0A is "listening".
    tables = farm.run_in("seaweedfs", "sh -c 'cat /proc/net/tcp*'")
    listeners = re.findall(r": (\w+):(\w+) \w+:0000 0A", tables)
    assert {int(port, 16) for host, port in listeners if not host.endswith("7F")} == {9325}
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(f"http://{farm.address_of('s3')}:8333/tinymlaas/")
    assert farm.published_ports() == DEFAULT_PORTS
    assert "store-gc" not in farm.containers()
    for service, container in farm.containers().items():
        assert re.search("20(m|MB)", str(container["HostConfig"]["LogConfig"])), service


def start_build(farm: Clone, job: str) -> None:
    """Submit a job, and return when the worker of the pool `tvm` builds it."""
    url = f"http://{farm.address_of('worker-tvm')}:9100/readyz"
    farm.client().submit(MODEL, BOARD, job_id=job, name=job, compiler="tvm/alone")
    wait_for("a busy worker", lambda: "busy" in get(url), pause=0.05)


def kill_a_busy_worker(farm: Clone) -> None:
    start_times, process_id = farm.start_times(), farm.containers()["worker-tvm"]["State"]["Pid"]
    start_build(farm, "killed")
    # Not with the engine's own `kill`, after which it would not restart the container.
    farm.shell(f"kill -KILL {process_id}")
    assert not farm.client().status("killed").final
    farm.verify("killed", "tvm")
    assert farm.services_started_since(start_times) == {"worker-tvm"}


def reboot(farm: Clone) -> None:
    services = {*farm.start_times()}
    farm.host.power_off()
    farm.host.boot()
    wait_for(
        "the HTTP API", lambda: answers(f"{farm.read_variables()['TINYMLAAS_API_URL']}/readyz")
    )
    farm.client().submit(MODEL, BOARD, job_id="rebooted", name="rebooted", compiler="native")
    assert farm.verify("rebooted", "native") == "verified"
    assert {*farm.start_times()} == services
    farm.run_in("worker-native", "mkdir /var/cache/tinymlaas/writable")


def answers(url: str) -> bool:
    try:
        return bool(get(url))
    except OSError:
        return False


def add_tenants_during_a_build(farm: Clone) -> None:
    start_times = farm.start_times()
    earlier_tasks = list_begun_tasks(farm)
    start_build(farm, "busy")
    farm.follow_manual('make compose TENANTS="acme lab"')
    assert farm.services_started_since(start_times) == {"scheduler"}
    farm.verify("busy", "tvm")
    tasks = list_begun_tasks(farm)[len(earlier_tasks) :]
    builds = [task["action"] for task in tasks if task["work"] == "build"]
    assert len(builds) == len({*builds}) > 0, "no build has begun twice"
    farm.client("lab").submit(MODEL, BOARD, job_id="first", name="first", compiler="native")
    assert farm.verify("first", "native", "lab") == "verified"


def list_begun_tasks(farm: Clone) -> list[dict[str, str]]:
    lines = farm.read_log("worker-tvm").splitlines()
    return [json.loads(line) for line in lines if "task begun" in line]


def publish_over_amqp(farm: Clone) -> None:
    start_times = farm.start_times()
    farm.follow_manual("make compose CLIENT_PORTS=on")
    assert farm.services_started_since(start_times) == {"gateway"}
    new_ports = {("gateway", "127.0.0.1", "5672"), ("gateway", "127.0.0.1", "8333")}
    assert farm.published_ports() == DEFAULT_PORTS | new_ports
    readme = (ROOT / "README.md").read_text()
    program = readme.partition('```python title="publish.py"\n')[2].partition("```")[0]
    (farm.folder / "publish.py").write_text(program)
    output = farm.follow_manual(". deploy/compose/state/tenant-default.env && python publish.py")
    assert output.startswith("done tenants/default/modules/")
    farm.follow_manual(". deploy/compose/state/operator.env && tinymlaas queue")


def remove_and_renew_tenants(farm: Clone) -> None:
    former_logins = {tenant: farm.read_variables(tenant) for tenant in ("acme", "lab")}
    connections = []
    for tenant, variables in former_logins.items():
        assert find_accepted_logins(variables) == {"http", "amqp", "s3"}
        connections.append(connect(variables, heartbeat=0))
        connections[-1].channel().queue_declare(f"tenant.{tenant}.events", durable=True)
    start_times = farm.start_times()
    farm.follow_manual("make compose WITHOUT=lab")
    farm.follow_manual("make compose RENEW=acme")
    assert farm.services_started_since(start_times) == {"scheduler"}
    for variables in former_logins.values():
        assert find_accepted_logins(variables) == set()
    for connection in connections:
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connection.channel()
    assert find_accepted_logins(farm.read_variables("acme")) == {"http", "amqp", "s3"}
    assert not list(farm.state.glob("tenant-lab.*"))
    queues = farm.run_in("rabbitmq", "rabbitmqctl list_queues name")
    assert re.findall(r"tenant\.\S+", queues) == ["tenant.acme.events"]
    erase = ". deploy/compose/state/operator.env && tinymlaas store erase --tenant lab --yes"
    assert re.search(r"erased +[1-9]", farm.follow_manual(erase))


def connect(variables: Mapping[str, str], heartbeat: int = 60) -> pika.BlockingConnection:
    url = f"{variables['TINYMLAAS_AMQP_URL']}?heartbeat={heartbeat}"
    return pika.BlockingConnection(pika.URLParameters(url))


def find_accepted_logins(variables: Mapping[str, str]) -> set[str]:
    """Return which of the farm's three entrances accept a tenant's credentials."""
    entrances = {"http", "amqp", "s3"}
    try:
        get(f"{variables['TINYMLAAS_API_URL']}/v1/jobs", variables["TINYMLAAS_API_TOKEN"])
    except urllib.error.HTTPError:
        entrances.remove("http")
    try:
        connect(variables).close()
    except pika.exceptions.ProbableAuthenticationError:
        entrances.remove("amqp")
    store = boto3.client(
        "s3",
        endpoint_url=variables["TINYMLAAS_S3_ENDPOINT"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        region_name=variables["AWS_DEFAULT_REGION"],
    )
    key = f"jobs/{variables['TINYMLAAS_TENANT']}/no-such-job/result.json"
    with pytest.raises(ClientError) as answer:
        store.get_object(Bucket=variables["TINYMLAAS_S3_BUCKET"], Key=key)
    return (
        entrances if answer.value.response["Error"]["Code"] == "NoSuchKey" else entrances - {"s3"}
    )


def remove_old_work_at_night(farm: Clone) -> None:
    """The night is set to begin in two minutes. `restore_on_an_empty_machine` finds all work."""
    start_times = farm.start_times()
    with (farm.home / ".env").open("a") as settings:
        settings.write(f"STORE_GC_TIME={datetime.now(UTC) + timedelta(minutes=2):%H:%M}\n")
    farm.follow_manual("make compose NIGHTLY_GC=30d")
    assert farm.services_started_since(start_times) == {"store-gc"}
    wait_for("the nightly removal", lambda: "ended with" in farm.read_log("store-gc"), 300, pause=5)
    assert re.search("s3://tinymlaas.*ended with status 0", farm.read_log("store-gc"), re.DOTALL)


def rotate_a_key(farm: Clone) -> None:
    start_times = farm.start_times()
    keys = "TINYMLAAS_KEYS=deploy/compose/state/secrets/keys"
    farm.follow_manual(f"{keys} tinymlaas keys rotate --builder native --overlap 30d")
    farm.follow_manual("make compose")
    assert farm.services_started_since(start_times) == {"signer-native", "worker-native"}
    farm.client().submit(MODEL, BOARD, job_id="rotated", name="rotated", compiler="native")
    assert farm.verify("rotated", "native") == "verified"


def back_up(farm: Clone) -> None:
    start_times, ports = farm.start_times(), farm.published_ports()
    farm.follow_manual("make compose BACKUP=../farm-backup")
    assert (farm.services_started_since(start_times), farm.published_ports()) == (set(), ports)
    farm.shell("cd ../farm-backup/store && sha256sum --check --quiet SHA256SUMS")


def refuse_a_restore_beside_the_farm(farm: Clone) -> None:
    """The backup has the keys of the volumes, but its new clone must not take the farm over."""
    other = Clone(farm.host, farm.host.folder / "drill")
    other.check_out_this_version()
    start_times = farm.start_times()
    process = farm.host.run("make compose RESTORE=../farm-backup", other.folder)
    assert process.returncode != 0
    assert f"runs from another clone, {farm.home}" in process.stderr, process.stderr
    assert farm.services_started_since(start_times) == set()
    assert not [path for path in (other.state, other.home / ".env") if path.exists()]


def move_the_clone_and_lose_its_state(farm: Clone) -> None:
    lost_state = farm.state.rename(farm.host.folder / "lost state")
    farm.follow_manual("(cd deploy/compose && docker compose down --timeout 20)")
    assert farm.shell(f"{farm.host.name} ps --all --quiet") == ""
    farm.folder = farm.folder.rename(farm.folder.with_name("moved clone"))
    assert "has no keys" in expect_refusal(farm)
    lost_state.rename(farm.state)
    remove_marks = "docker compose run --rm volume-owners 'rm /volumes/*/.tinymlaas-keys'"
    farm.follow_manual(f"(cd deploy/compose && {remove_marks})")
    assert "The volumes have no mark" in farm.follow_manual("make compose")
    assert farm.verify("rotated", "native") == "verified"


def restore_a_lost_state(farm: Clone) -> None:
    """The farm still runs, and has a job that the backup lacks."""
    logins = farm.read_variables("acme")
    farm.client().submit(MODEL, BOARD, job_id="newer", name="newer", compiler="native")
    assert farm.verify("newer", "native") == "verified"
    shutil.rmtree(farm.state.resolve())
    farm.follow_manual("make compose RESTORE=../farm-backup")
    assert farm.read_variables("acme") == logins
    assert farm.verify("newer", "native") == "verified"


def restore_on_an_empty_machine(farm: Clone) -> None:
    logins = farm.read_variables("acme")
    farm.follow_manual("(cd deploy/compose && docker compose down --timeout 20 --volumes)")
    assert farm.shell(f"{farm.host.name} ps --all --quiet; {farm.host.name} volume ls -q") == ""
    shutil.rmtree(farm.state.resolve())
    shutil.rmtree(farm.folder)
    restored = Clone(farm.host, farm.host.folder / "new clone")
    restored.check_out_this_version()
    restored.follow_manual("make compose RESTORE=../farm-backup")
    assert find_accepted_logins(logins) == {"http", "amqp", "s3"}
    assert restored.verify("first", "native") == "verified"
    (module,) = (farm.host.folder / "first").glob("*.zip")
    assert (restored.folder / "fetched" / "first" / module.name).read_bytes() == module.read_bytes()
    restored.client("acme").submit(MODEL, BOARD, job_id="last", name="last", compiler="native")
    assert restored.verify("last", "native", "acme") == "verified"

    restored.follow_manual("make compose CLIENT_PORTS=off NIGHTLY_GC=off")
    assert restored.published_ports() == DEFAULT_PORTS
    assert "store-gc" not in restored.containers()
