"""A farm on a RabbitMQ cluster with Khepri, as 4.2 has by default, that loses a node."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.client.amqp.farms import SECONDS, Proxy, submit
from tests.integration.farm.chaos.takeover import TAKEOVER_SECONDS, is_active
from tests.support.cluster import Cluster
from tests.support.farm import farm
from tests.support.stub_compiler import install
from tests.support.waiting import until
from tinymlaas import Client
from tinymlaas.contract.client_errors import Refused
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.system import guardian

_JOBS = 12


class Balancer(Proxy):
    """What stands before a cluster: it forwards to the first of `ports` where a node answers."""

    def __init__(self, cluster: Cluster, *nodes: int) -> None:
        self._ports = [cluster.ports[node] for node in nodes]
        super().__init__(cluster.url(self._ports[0]))

    def _reach(self) -> socket.socket:
        for port in self._ports[:-1]:
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection(("127.0.0.1", port))
        return socket.create_connection(("127.0.0.1", self._ports[-1]))


@pytest.fixture
def cluster(rabbitmq42: Path) -> Iterator[Cluster]:
    with (
        guardian.scratch_folder("cluster") as folder,
        Cluster(rabbitmq42, folder) as running,
    ):
        yield running


@pytest.mark.slow
def test_no_job_is_lost_when_the_active_schedulers_node_fails(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Workers and client are connected to that node too."""
    assert "khepri_db\tenabled" in cluster.control(0, "list_feature_flags")
    lost, other = Balancer(cluster, 0, 1, 2), Balancer(cluster, 1, 2)
    with guardian.scratch_folder("lost-node") as folder:
        stub = install(folder / "stub")
        with farm(
            folder / "farm",
            ["stub"],
            compilers=[stub.folder],
            workers=2,
            TINYMLAAS_AMQP_URL=lost.url,
        ) as running:
            standby = running.scheduler(TINYMLAAS_AMQP_URL=other.url)
            standby.await_page("/readyz")
            for name, value in running.environment.items():
                if name.startswith(("AWS_", "TINYMLAAS_")):
                    monkeypatch.setenv(name, value)
            with Client() as client:
                jobs = [submit(client, f"job{n}", 300) for n in range(_JOBS)]
                assert jobs[0].result(SECONDS).status is JobState.DONE
                assert not is_active(standby)
                cluster.kill(0)
                killed = time.monotonic()
                until(lambda: is_active(standby))
                took = time.monotonic() - killed
                ends = [job.result(SECONDS) for job in jobs]
                # A refusal is an answer to this client's own queue.
                with pytest.raises(Refused, match="different request"):
                    submit(client, "other", job_id=jobs[0].id).result(SECONDS)
                cluster.start(0)
                assert submit(client, "later").result(SECONDS).status is JobState.DONE
                assert is_active(standby)
    print(f"\nthe other scheduler was active {took:.1f} s after the loss")
    assert [end.status for end in ends] == [JobState.DONE] * _JOBS
    assert took < TAKEOVER_SECONDS
