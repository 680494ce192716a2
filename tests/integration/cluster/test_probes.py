"""The probe of a queue writes nothing to RabbitMQ's metadata store, yet needs the majority."""

from __future__ import annotations

import pytest

from tests.support.cluster import Cluster
from tests.support.waiting import eventually, until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.topology import Names, Topology, pool_queues
from tinymlaas.broker.urls import with_probe_queue
from tinymlaas.farm.connections import declare_all

pytestmark = pytest.mark.slow
_NAMES = Names("probes.")
_PROBES = 20


def make_probing_url(cluster: Cluster, node: int) -> str:
    return with_probe_queue(cluster.urls[node], _NAMES.pool_retry_queue("cc"))


@pytest.fixture(scope="module")
def cluster(shared_cluster: Cluster) -> Cluster:
    """The cluster, with a probe queue whose leader is on node 0."""
    declare_all(shared_cluster.urls[0], Topology((), pool_queues("cc", _NAMES), ()))
    return shared_cluster


def count_metadata_writes(cluster: Cluster, url: str) -> int:
    """Return how many entries the first probes of some connections add to Khepri's log."""
    last_index = "maps:get(last_index, ra:key_metrics({rabbitmq_metadata, node()}))."
    before = int(cluster.control(1, "eval", last_index))
    for _ in range(_PROBES):
        connect(url, "test").close()
    return int(cluster.control(1, "eval", last_index)) - before


def test_the_probe_of_a_queue_spares_the_metadata_store(cluster: Cluster) -> None:
    assert count_metadata_writes(cluster, cluster.urls[1]) >= _PROBES
    # A probe that is slow on a busy machine asks the metadata store too.
    assert count_metadata_writes(cluster, make_probing_url(cluster, 1)) <= _PROBES // 10


def can_connect(url: str) -> bool:
    try:
        connect(url, "test").close()
    except BrokerUnavailable:
        return False
    return True


def test_it_fails_on_a_node_that_is_cut_off_though_that_led_the_queue(cluster: Cluster) -> None:
    cluster.set_isolated(0, True)
    try:
        with pytest.raises(BrokerUnavailable, match="accepts the login"):
            connect(make_probing_url(cluster, 0), "test")
        assert eventually(lambda: can_connect(make_probing_url(cluster, 1)), 60)
    finally:
        cluster.set_isolated(0, False)
    until(lambda: can_connect(make_probing_url(cluster, 0)))
