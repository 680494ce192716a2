"""Connections leave a node without the majority, and lose nothing where that cannot help."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cluster.real_farm import RealFarm, real_farm
from tests.support.cluster import Cluster
from tests.support.farms.measuring.load import metric_total
from tests.support.scheduler.simulation.schedule import EVERYBODY, Fault, Kind

pytestmark = pytest.mark.slow
_PROCESSES = ("scheduler-0", "prepare-0", "cc-0", "cc-1")


@pytest.fixture
def rig(shared_cluster: Cluster, tmp_path: Path) -> Iterator[RealFarm]:
    """A farm whose connections, and so the leaders of its queues, are all on node 2."""
    with real_farm(shared_cluster, tmp_path, _PROCESSES, first_nodes=[2]) as made:
        yield made


def begin(rig: RealFarm, kind: Kind, *targets: str) -> None:
    rig.set_faults([Fault(0, math.inf, kind, target) for target in targets])


def test_all_connections_leave_a_node_that_is_cut_off(rig: RealFarm) -> None:
    begin(rig, Kind.PARTITION, "node-2")
    print(f"\na job ended {rig.run_job('during'):.0f} s after the partition")
    rig.running.await_ready()


def test_a_build_is_not_repeated_while_no_node_has_a_majority(rig: RealFarm) -> None:
    with rig.stub.holding("held"):
        rig.client.submit("held", rig.stub.order("a", "held"))
        rig.until(lambda: "held" in rig.stub.begun(), "the build begins")
        rig.reachable_nodes = [2]
        begin(rig, Kind.NODE_DOWN, "node-0", "node-1")
        for process in rig.processes.values():
            process.await_page("/readyz", "majority", status=503)
        time.sleep(50)  # a worker that cannot reach RabbitMQ would give its task up by then
        rig.mend()
        rig.run_job("later")
    rig.await_done("held")
    assert rig.stub.begun().count("held") == 1


def test_no_connection_is_given_up_during_an_alarm(rig: RealFarm) -> None:
    def count_connections() -> list[float]:
        name = "tinymlaas_broker_connections_total"
        return [metric_total(each, name) for each in rig.processes.values()]

    before = count_connections()
    begin(rig, Kind.ALARM, EVERYBODY)
    for process in rig.processes.values():
        process.await_page("/readyz", "alarm", status=503)
    time.sleep(30)  # longer than every timeout of a connection
    rig.mend()
    rig.run_job("later")
    assert count_connections() == before
