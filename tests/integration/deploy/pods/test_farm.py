"""The farm that the manifests describe, run here: each container with the command, environment,
user, volumes, seccomp profile and memory limit that `kubectl kustomize` renders, RabbitMQ and S3
among them; reached through its Services, within its NetworkPolicies and by its probes.
"""

from __future__ import annotations

import json
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.deploy.pods.farm import Farm, secrets
from tests.integration.deploy.pods.manifests import Cluster
from tests.integration.deploy.pods.pods import RunningPod
from tests.integration.deploy.pods.scrapes import is_selected, list_endpoints, scrape
from tests.support.observability.metrics.shipped import panels, rules
from tests.support.project.project import ROOT
from tinymlaas import Client
from tinymlaas.broker.server_version import read_version
from tinymlaas.client.inference import modules
from tinymlaas.client.inference.modules import SignaturePolicy
from tinymlaas.client.jobs.job_client import Job
from tinymlaas.contract.job.client_messages import JobState

SECONDS = 300.0
DIGITS = ROOT / "examples" / "digits" / "digits.onnx"
# Mounts that a runtime makes itself, where a container may write as well.
OF_THE_RUNTIME = ("/dev", "/proc", "/sys")
# Not the names of our recording rules, such as farm:rabbitmq_requests:max.
BROKER_SELECTOR = r"(?<![\w:])rabbitmq_\w+(?:\{[^}]*\})?"


@pytest.fixture
def client(farm: Farm, tmp_path: Path) -> Iterator[Client]:
    with farm.client(tmp_path) as made:
        yield made


def submit(client: Client, name: str) -> Job:
    """Order a module of that name, which is another action for each name."""
    return client.submit(DIGITS, "nucleo-l4r5zi", name=name, compiler="native")


def test_a_job_comes_out_verified_and_signed(farm: Farm, client: Client, tmp_path: Path) -> None:
    job = submit(client, "through_pods")
    done = job.result(SECONDS)
    assert done.status is JobState.DONE, done.reasons
    fetched = job.fetch(tmp_path / "out")
    checked = modules.verify(Path(fetched.module), demands=SignaturePolicy(require_sandbox=True))
    assert checked.archive.manifest.verification is not None
    assert checked.archive.manifest.compiler.name == "native"
    secret = farm.cluster.data("Secret", "signing-key-native")["builder-native.key"]
    for each in farm.pods.values():
        for running in each.containers.values():
            assert secret.splitlines()[1] not in running.said()


def test_the_scheduler_serves_the_keyring_that_the_kubelet_swaps_in(farm: Farm) -> None:
    scheduler, made = farm.pods["scheduler"], farm.node.folder / "secrets"
    token = farm.cluster.data("Secret", "tenant-acme")["api-token"]

    def served() -> dict[str, object]:
        status, text = scheduler.page(9100, "/v1/keyring", token=token)
        assert status == 200, text
        return json.loads(text)

    before = served()
    others = [
        each for each in farm.cluster.of("ConfigMap") if each["metadata"]["name"] != "keyring"
    ]
    scheduler.update_volumes(Cluster([*others, *secrets(made, ROOT, added_pools=["emx"])]))
    assert served() == json.loads((made / "keys" / "keyring.json").read_text()) != before


def test_every_kubernetes_probe_is_answered(farm: Farm) -> None:
    for each in farm.pods.values():
        for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
            each.await_probe(each.main, kind)  # a kubelet too asks more than once
        assert each.restarts == 0, each.name


def test_metrics_are_where_the_pod_monitor_looks(farm: Farm) -> None:
    ours = {name for name, each in farm.pods.items() if each.pod.owner["kind"] == "Deployment"}
    endpoints = {name: list_endpoints(each) for name, each in farm.pods.items()}
    assert {name for name in endpoints if endpoints[name]} == ours | {"rabbitmq", "seaweedfs"}
    for name in ours:
        for endpoint in endpoints[name]:
            series = scrape(farm.pods[name], endpoint)
            assert any(each["__name__"].startswith("tinymlaas_") for each in series), name


def test_the_pod_monitor_finds_each_broker_metric_that_is_queried(
    farm: Farm, client: Client
) -> None:
    submit(client, "through_pods").result(SECONDS)  # RabbitMQ has no counter before the first ack
    queries = [rule["expr"] for rule in rules()]
    queries += [expr for panel in panels() for expr in panel.exprs]
    missing = set(re.findall(BROKER_SELECTOR, " ".join(queries)))
    assert len(missing) >= 8
    if read_version(farm.variables("tenant-acme")["TINYMLAAS_AMQP_URL"]) < (3, 13):
        # Debian's server stands in for the image here. test_stall_alert.py gets this from 4.2.
        missing.remove('rabbitmq_unreachable_cluster_peers_count{job="tinymlaas-rabbitmq"}')
    broker = farm.pods["rabbitmq"]
    endpoints = list_endpoints(broker)
    deadline = time.monotonic() + SECONDS
    while missing:
        assert time.monotonic() < deadline, missing
        time.sleep(1)  # RabbitMQ renews its statistics only every few seconds
        series = [each for endpoint in endpoints for each in scrape(broker, endpoint)]
        missing -= {x for x in missing if any(is_selected(each, x) for each in series)}


def test_pods_write_only_to_volumes(farm: Farm) -> None:
    for each in farm.pods.values():
        for told in (*each.pod.sidecars, *each.pod.containers):
            running = each.containers[told.name]
            mounts = Path(f"/proc/{running.pid}/mountinfo").read_text().splitlines()
            writable = {line.split()[4] for line in mounts if "rw" in line.split()[5].split(",")}
            volumes = {
                mount["mountPath"]
                for mount in told.spec["volumeMounts"]
                if not mount.get("readOnly", False)
            }
            runtime = {path for path in writable if path.startswith(OF_THE_RUNTIME)}
            assert writable - runtime == volumes, f"{each.name} {told.name}"
            assert running.execute(["touch", "/usr/planted"], told.secured("runAsUser")) != 0
        assert each.overfull() == []


def test_network_flows_match_the_network_policies(farm: Farm) -> None:
    """That a job goes through shows that they are enough; here that they are no more."""
    worker, scheduler = farm.pods["worker-native"], farm.pods["scheduler"]
    assert reaches(worker, farm.pods["rabbitmq"], 5672)
    assert reaches(worker, farm.pods["seaweedfs"], 8333)
    assert not reaches(worker, scheduler, 9100)
    assert not reaches(worker, farm.pods["worker-prepare"], 9100)


def test_without_network_policies_no_pod_could_use_the_stores_internal_ports(farm: Farm) -> None:
    store = farm.pods["seaweedfs"]
    container = store.containers["seaweedfs"]
    # proc_net_tcp(5): the second column is the local address, and the state 0A is "listening".
    tables = "".join(path.read_text() for path in Path(f"/proc/{container.pid}/net").glob("tcp*"))
    listeners = re.findall(r": (\w+):(\w+) \w+:0000 0A", tables)
    open_ports = {int(port, 16) for host, port in listeners if not host.endswith("7F")}
    assert open_ports == {8333, 9325, 18333}
    # A server of gRPC begins with a frame SETTINGS, as the filer's shows, or answers a TLS hello.
    connect = "import socket, ssl; peer = socket.create_connection(('127.0.0.1', {}), 3); "
    plain = connect + "assert peer.recv(9)[3] == 4"
    with_tls = connect + "ssl._create_unverified_context().wrap_socket(peer)"
    for program, works in (
        (plain.format(18888), True),
        (plain.format(18333), False),
        (with_tls.format(18333), False),
    ):
        assert (container.execute([sys.executable, "-c", program], 10002) == 0) == works, program


def reaches(source: RunningPod, target: RunningPod, port: int) -> bool:
    ask = f"import socket; socket.create_connection(('{target.address}', {port}), 2)"
    return source.containers["worker"].execute([sys.executable, "-c", ask], 10001) == 0


@pytest.mark.slow
def test_terminated_worker_finishes_its_task_first(farm: Farm, client: Client) -> None:
    farm.one_more("worker-native")
    busy, job = started(farm, client)
    began = time.monotonic()
    statuses = busy.terminate()
    assert statuses == {"worker": 0, "signer": 0}
    assert time.monotonic() - began < busy.pod.grace
    said = busy.containers["worker"].said()
    assert '"drained"' in said
    done = job.result(SECONDS)
    assert done.status is JobState.DONE, done.reasons


def started(farm: Farm, client: Client) -> tuple[RunningPod, Job]:
    """Submit a job; return the worker that is at it, and the job."""
    workers = [each for each in farm.pods.values() if each.pod.name == "worker-native"]
    for number in range(5):
        job = submit(client, f"drained_{number}")
        deadline = time.monotonic() + 60
        while not job.status().final and time.monotonic() < deadline:
            for each in workers:
                if each.page(9100, "/readyz")[1].strip() == "busy":
                    return each, job
    raise AssertionError("no worker was ever seen busy")


def test_containers_leave_no_zombie_processes(farm: Farm) -> None:
    """A container's first process gets all orphans; what it does not wait for stays for ever."""
    for each in farm.pods.values():
        for name, running in each.containers.items():
            if running.pid is None:
                continue
            for pid in running.children():
                state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
                assert state != "Z", f"{each.name} {name}: {pid}"


def test_remaining_pods_exit_cleanly_on_termination(farm: Farm) -> None:
    """The last test of this file: afterwards there is no farm."""
    for each in farm.pods.values():
        if each.pod.owner["kind"] == "Deployment" and each.containers[each.main.name].runs:
            assert set(each.terminate().values()) == {0}, each.name
