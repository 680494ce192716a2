"""The volume of a farm with RabbitMQ 3.13 opens with 4.2, by the steps of the manual."""

import json
from pathlib import Path

import pika
import pytest

from tests.integration.cluster.conftest import install_rabbitmq
from tests.support.shipped_broker import ShippedBroker
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import declare
from tinymlaas.broker.server_version import read_version
from tinymlaas.broker.topology import Names, topology

pytestmark = pytest.mark.slow


def disabled_flags(broker: ShippedBroker) -> set[str]:
    flags = json.loads(broker.control("list_feature_flags", "--formatter", "json"))
    return {each["name"] for each in flags if each["state"] != "enabled"}


def send_request(broker: ShippedBroker, body: bytes) -> None:
    with connect(broker.url, "test") as connection:
        declare(connection, topology(["native"]))
        channel = connection.channel()
        channel.confirm_delivery()
        persistent = pika.BasicProperties(delivery_mode=2)
        channel.basic_publish(Names().requests, "compile.acme", body, persistent, mandatory=True)


def test_waiting_requests_survive_the_upgrade_and_the_move_to_khepri(tmp_path: Path) -> None:
    with ShippedBroker(tmp_path, install_rabbitmq("3.13")) as old:
        assert read_version(old.url)[:2] == (3, 13)
        assert disabled_flags(old) == {"khepri_db"}
        old.control("enable_feature_flag", "all")
        assert disabled_flags(old) == {"khepri_db"}
        send_request(old, b"before")
        old.control("shutdown")
    with ShippedBroker(tmp_path, install_rabbitmq("4.2")) as new:
        assert read_version(new.url)[:2] == (4, 2)
        assert {"khepri_db", "rabbitmq_4.2.0"} <= disabled_flags(new)
        send_request(new, b"after")
        new.control("enable_feature_flag", "all")
        assert disabled_flags(new) == set()  # as 4.3 requires
        with connect(new.url, "test") as connection:
            messages = connection.channel().consume(Names().compile_queue, inactivity_timeout=60)
            bodies = [next(messages)[2] for _ in range(2)]
        assert bodies == [b"before", b"after"]
