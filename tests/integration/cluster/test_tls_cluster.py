"""A farm that knows all three nodes of a cluster, over RabbitMQ's own TLS with a private CA."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.integration.client.amqp.farms import submit
from tests.integration.farm.chaos.outcome import Outcome, check_ends, check_records
from tests.support.certificates import REFUSALS, Authority
from tests.support.cluster import USER, Cluster
from tests.support.farm import RunningFarm, farm
from tests.support.stub_compiler import install
from tinymlaas import Client
from tinymlaas.broker.connection import connect
from tinymlaas.broker.errors import BrokerError
from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow
_JOBS_PER_NODE = 10
_SECONDS = 300.0  # the others take a minute to give up a suspended node (net_ticktime)


@dataclass(frozen=True)
class TlsCluster:
    nodes: Cluster
    authority: Authority
    variables: dict[str, str]

    def url(self, number: int) -> str:
        return self.nodes.url(self.nodes.ports[number])


@pytest.fixture(scope="module")
def running_cluster(rabbitmq42: Path) -> Iterator[TlsCluster]:
    with guardian.scratch_folder("tls-cluster") as folder:
        authority = Authority(folder / "tls")
        with Cluster(rabbitmq42, folder, authority) as nodes:
            variables = authority.issue(USER).client_variables() | {
                "TINYMLAAS_CA_FILE": str(authority.file),
                "TINYMLAAS_AMQP_URL": ",".join(map(nodes.url, nodes.ports)),
            }
            yield TlsCluster(nodes, authority, variables)


@pytest.fixture
def cluster(running_cluster: TlsCluster, monkeypatch: pytest.MonkeyPatch) -> TlsCluster:
    for name, value in running_cluster.variables.items():
        monkeypatch.setenv(name, value)
    return running_cluster


@pytest.mark.parametrize("kind", REFUSALS)
def test_nodes_bad_certificate_is_refused(cluster: TlsCluster, kind: str) -> None:
    cluster.nodes.present(0, cluster.authority.issue_refused(kind))
    try:
        with pytest.raises(BrokerError, match=REFUSALS[kind]):
            connect(cluster.url(0), "test")
    finally:
        cluster.nodes.present(0, cluster.authority.issue())
    connect(cluster.url(0), "test").close()


def test_node_demands_a_client_certificate(
    cluster: TlsCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in cluster.authority.issue().client_variables():
        monkeypatch.delenv(name)
    with pytest.raises(BrokerError, match="TINYMLAAS_CLIENT_CERT_FILE"):
        connect(cluster.url(0), "test")


def test_client_certificate_replaces_the_password(
    cluster: TlsCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"amqps://localhost:{cluster.nodes.ports[0]}/%2F?auth_mechanism=EXTERNAL"
    connect(url, "test").close()
    for name, value in cluster.authority.issue("stranger").client_variables().items():
        monkeypatch.setenv(name, value)
    with pytest.raises(BrokerError, match="no user has the name in the client certificate"):
        connect(url, "test")


def test_virtual_host_that_is_missing_or_closed_is_named(cluster: TlsCluster) -> None:
    url = cluster.url(0).replace("%2F", "staging")
    with pytest.raises(BrokerError, match="has no virtual host 'staging'"):
        connect(url, "test")
    cluster.nodes.control(0, "add_vhost", "staging")
    with pytest.raises(BrokerError, match="no rights in the virtual host 'staging'"):
        connect(url, "test")


def test_plain_url_for_a_port_with_tls_is_explained(cluster: TlsCluster) -> None:
    with pytest.raises(BrokerError, match="needs amqps://"):
        connect(cluster.url(0).replace("amqps:", "amqp:"), "test")


@contextlib.contextmanager
def recorded_ends(running: RunningFarm) -> Iterator[list[bytes]]:
    """Yield a list that, after the block, has every final event that was published meanwhile."""
    name, bodies = f"{running.names.prefix}recorded", list[bytes]()
    with connect(running.amqp_url, "test") as connection, connection.channel() as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_bind(name, running.names.results, "#")
    yield bodies
    with connect(running.amqp_url, "test") as connection, connection.channel() as channel:
        while (body := channel.basic_get(name, auto_ack=True)[2]) is not None:
            if json.loads(body)["type"] == JobEnded.TYPE:
                bodies.append(body)
        channel.queue_delete(name)


@pytest.mark.parametrize(
    "faults",
    [
        pytest.param((Cluster.kill, Cluster.suspend, Cluster.stop), id="mixed"),
        pytest.param((Cluster.kill,) * 3, id="killed", marks=pytest.mark.exhaustive),
        pytest.param((Cluster.suspend,) * 3, id="suspended", marks=pytest.mark.exhaustive),
    ],
)
def test_each_job_ends_once_while_each_node_in_turn_is_gone(
    cluster: TlsCluster,
    faults: Sequence[Callable[[Cluster, int], None]],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    """A node returns only after its jobs have ended: half are sent before its fault, half after."""
    stub = install(tmp_path / "stub")
    with farm(
        tmp_path / "farm",
        ["stub"],
        compilers=[stub.folder],
        workers=2,
        schedulers=2,
        **cluster.variables,
    ) as running:
        for name, value in running.environment.items():
            if name.startswith(("AWS_", "TINYMLAAS_")):
                monkeypatch.setenv(name, value)
        accepted = set()
        with recorded_ends(running) as bodies, Client(patience=_SECONDS) as client:
            for number, fail in enumerate(faults):
                names = [f"job{number}x{each}" for each in range(_JOBS_PER_NODE)]
                jobs = [submit(client, name, 1000) for name in names[::2]]
                jobs[0].result(_SECONDS)
                connected = cluster.nodes.control(number, "list_connections", "port").split()
                assert str(cluster.nodes.ports[number]) in connected, "the node is in use"
                fail(cluster.nodes, number)
                failed = time.monotonic()
                try:
                    jobs += [submit(client, name, 300) for name in names[1::2]]
                    sent = time.monotonic() - failed
                    assert {job.result(_SECONDS).status for job in jobs} == {JobState.DONE}
                    ended = time.monotonic() - failed
                    print(f"\n{fail.__name__}: sent after {sent:.0f} s, ended after {ended:.0f} s")
                finally:
                    cluster.nodes.start(number)
                accepted |= {(client.tenant, job.id) for job in jobs}
        assert [each.log.name for each in running.processes() if not each.running] == []
        running.await_ready()
        outcome = Outcome(seed=0)
        check_ends(outcome, accepted, bodies)
        check_records(outcome, bodies, running.store)
        print(f"{outcome.repeated} final events were delivered again")
        assert (outcome.problems, outcome.states) == ([], {JobState.DONE: 3 * _JOBS_PER_NODE})
        password = str(urlsplit(cluster.url(0)).password)
        assert not any(password in each.log.read_text() for each in running.processes())
