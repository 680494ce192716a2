"""A farm with two processes of each role, whose links to the store and the broker can be cut."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, farm, stop
from tests.support.farms.measuring.load import metric_total
from tests.support.relay import Relay
from tests.support.stub_compiler import Stub, install
from tinymlaas.broker.topology import topology
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.farm.connections import declare_all

ROLES = ("scheduler", "finisher", "worker")
SERVICES = {"store": "TINYMLAAS_S3_ENDPOINT", "broker": "TINYMLAAS_AMQP_URL"}
STATUS_TOKEN = "s" * 20


class RelayedFarm:
    """`relays` has each process's own link to each of `SERVICES`."""

    def __init__(self, desk: Desk, stub: Stub) -> None:
        self.desk = desk
        self.farm = desk.farm
        self.stub = stub
        self.relays: dict[tuple[FarmProcess, str], Relay] = {}
        self._numbers = itertools.count()

    def start(self, start: Callable[..., FarmProcess], stack: contextlib.ExitStack) -> None:
        urls = self.farm.environment
        own = {name: stack.enter_context(Relay(urls[each])) for name, each in SERVICES.items()}
        process = start(**{SERVICES[name]: relay.url for name, relay in own.items()})
        self.relays |= {(process, name): relay for name, relay in own.items()}

    def find(self, role: str) -> FarmProcess:
        if role == "worker":
            return self.farm.workers[self.stub.name][0]
        state = "active" if role == "scheduler" else "standby"
        return next(x for x in self.farm.schedulers if x.get("/readyz")[1].startswith(state))

    def submit_jobs(self) -> list[str]:
        """Submit a new job for each worker."""
        names = [f"m{next(self._numbers)}" for _ in range(2)]
        return [self.desk.submit(self.stub.order("a", x, milliseconds="1000")) for x in names]

    def await_done(self, jobs: list[str]) -> None:
        for end in self.desk.all_ended(jobs):
            assert end.state is JobState.DONE, end.reasons

    def mend(self) -> None:
        """Mend all links, and wait until all processes are back."""
        for relay in self.relays.values():
            relay.mend()
        self.farm.await_ready()
        for process in self.farm.processes():
            process.await_page("/metrics", "tinymlaas_store_away 0.0")
        count = partial(metric_total, self.find("scheduler"))
        self.desk.until(lambda: count("tinymlaas_scheduler_finishers") == 1)
        self.desk.until(lambda: count("tinymlaas_pool_workers", pool=self.stub.name) == 2)


@contextlib.contextmanager
def relayed_farm(folder: Path) -> Iterator[RelayedFarm]:
    """Run the farm. It allows no retry, so a job fails if an outage counts as an attempt."""
    stub = install(folder / "stub")
    (folder / "policy.toml").write_text("retries = 0\n")
    with (
        farm(
            folder,
            [stub.name],
            compilers=[stub.folder],
            workers=0,
            schedulers=0,
            TINYMLAAS_POLICY=str(folder / "policy.toml"),
            TINYMLAAS_STATUS_TOKEN=STATUS_TOKEN,
        ) as running,
        contextlib.ExitStack() as stack,
    ):
        declare_all(running.amqp_url, topology([], running.names))
        made = RelayedFarm(stack.enter_context(contextlib.closing(Desk(running))), stub)
        running.worker("prepare")
        for start in (running.scheduler, partial(running.worker, stub.name)) * 2:
            made.start(start, stack)
        stack.callback(stop, running.processes())
        made.mend()
        made.await_done(made.submit_jobs())
        yield made
