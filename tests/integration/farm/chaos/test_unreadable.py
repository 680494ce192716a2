"""The lock moves if only its holder cannot read something, and stays if no scheduler can."""

from __future__ import annotations

import contextlib
import re
import select
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.cluster.real_farm import DurableClient
from tests.support import running as servers
from tests.support.farm import FarmProcess, farm
from tests.support.farms.measuring.load import metric_total
from tests.support.relay import Relay
from tests.support.stub_compiler import Stub, install
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.slow
_READ_OF_OUTCOME = re.compile(rb"(GET|HEAD) /[^/ ]+/actions/")
_DENIAL = b"<Error><Code>AccessDenied</Code><Message>not authorized to perform: s3:GetObject"
_DENIAL += b"</Message></Error>"
_HANDOVER_SECONDS = 20  # a handover takes about half of that
_RECONNECT_SECONDS = 5


class FolderFault(Relay):
    """A way to the store on which reads of ``actions/`` are "denied", or "hang"."""

    fault: str | None = None

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
            if source is server or self.fault is None or not _READ_OF_OUTCOME.match(data):
                (server if source is client else client).sendall(data)
            elif self.fault == "denied":
                head = b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
                client.sendall(head % len(_DENIAL) + _DENIAL * data.startswith(b"GET"))
                return


@dataclass
class Scheduler:
    process: FarmProcess
    link: FolderFault
    keys_link: Path  # a symbolic link to the folder with the keyring

    @property
    def is_active(self) -> bool:
        return self.process.get("/readyz")[1].startswith("active")

    def set_fault(self, fault: str | None) -> None:
        self.link.fault = None if fault == "keyring" else fault
        new_link = self.keys_link.with_suffix(".new")
        new_link.symlink_to(__file__ if fault == "keyring" else self.keys_link.with_name("keys"))
        new_link.replace(self.keys_link)


@dataclass
class Pair:
    schedulers: list[Scheduler]
    client: DurableClient
    stub: Stub

    def mend(self) -> None:
        for scheduler in self.schedulers:
            scheduler.set_fault(None)
        for scheduler in self.schedulers:
            until(lambda process=scheduler.process: "wait" not in process.await_page("/readyz"))

    def count_connections(self) -> list[float]:
        name = "tinymlaas_broker_connections_total"
        return [metric_total(scheduler.process, name) for scheduler in self.schedulers]

    def wait_until_reconnected(self) -> None:
        """Wait until no scheduler opens a new connection, as one does after stepping back."""

        def is_count_stable() -> bool:
            connections = self.count_connections()
            return not eventually(
                lambda: self.count_connections() != connections, _RECONNECT_SECONDS
            )

        until(is_count_stable)


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    folder = tmp_path_factory.mktemp("unreadable")
    stub = install(folder / "stub", "cc")
    endpoint = servers.s3_variables()["TINYMLAAS_S3_ENDPOINT"]
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(FolderFault(endpoint)) for _ in range(2)]
        running = stack.enter_context(farm(folder, ["cc"], compilers=[stub.folder], schedulers=1))
        running.schedulers.pop().kill()
        schedulers = []
        for number, link in enumerate(links):
            keys_link = folder / f"keys-{number}"
            keys_link.symlink_to(folder / "keys")
            keyring = str(keys_link / "keyring.json")
            process = running.scheduler(TINYMLAAS_S3_ENDPOINT=link.url, TINYMLAAS_KEYRING=keyring)
            schedulers.append(Scheduler(process, link, keys_link))
        running.await_ready()
        client = stack.enter_context(contextlib.closing(DurableClient(running)))
        client.submit("first", stub.order("a", "first"))  # later jobs look for stored builds
        until(lambda: client.states("first") == {"done"})
        yield Pair(schedulers, client, stub)


@pytest.mark.parametrize("fault", ["denied", "hang", "keyring"])
def test_a_job_ends_beside_a_standby_that_can_read(pair: Pair, fault: str) -> None:
    pair.mend()
    until(lambda: any(scheduler.is_active for scheduler in pair.schedulers))
    leader = next(scheduler for scheduler in pair.schedulers if scheduler.is_active)
    leader.set_fault(fault)
    pair.client.submit(fault, pair.stub.order("a", fault))
    until(lambda: pair.client.states(fault) == {"done"})
    leader.process.await_page("/readyz", "another scheduler can", status=503)


@pytest.mark.parametrize("fault", ["denied", "keyring"])
def test_a_fault_that_all_share_moves_no_work(pair: Pair, fault: str) -> None:
    pair.mend()
    job_id = f"shared_{fault}"
    pair.wait_until_reconnected()
    connections = pair.count_connections()
    for scheduler in pair.schedulers:
        scheduler.set_fault(fault)
    pair.client.submit(job_id, pair.stub.order("a", job_id))
    assert not eventually(lambda: pair.count_connections() != connections, _HANDOVER_SECONDS)
    assert not pair.client.ends[job_id]
    pair.mend()
    until(lambda: pair.client.states(job_id) == {"done"})
    assert pair.count_connections() == connections
