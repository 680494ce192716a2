"""What clients and operators see while a service is away or the farm is busy, on one real farm.

Its first broker URL leads nowhere, and its credentials come from a token service.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import requests

from tests.integration.farm.chaos.outages import away
from tests.support import running
from tests.support.farm import RunningFarm, farm
from tests.support.ports import reserve_port
from tests.support.stub_compiler import FAST, Stub, install, model
from tests.support.token_service import TokenService, token_service
from tests.support.waiting import until
from tinymlaas import BrokerBlocked, Client, FarmBusy, Job, UnknownJob
from tinymlaas.broker.connection import connect
from tinymlaas.client.jobs.farms.remote import RemoteFarm
from tinymlaas.farm.services import rabbitmq
from tinymlaas.system.settings import farm_from_environment

pytestmark = pytest.mark.slow
TOKEN = "t" * 20


@dataclass
class Rig:
    farm: RunningFarm
    stub: Stub
    tokens: TokenService
    client: Client

    def submit(self, name: str, client: Client | None = None, **options: str) -> Job:
        sender = client or self.client
        return sender.submit(model(), FAST, job_id=name, name=name, options=options)

    def http(self, method: str, path: str, **how: Any) -> requests.Response:
        with requests.Session() as session:
            session.trust_env = False
            session.headers["Authorization"] = f"Bearer {TOKEN}"
            return session.request(method, self.farm.schedulers[0].url + path, timeout=120, **how)

    def post(self, name: str) -> requests.Response:
        form = {"board": FAST, "job_id": name, "name": name}
        return self.http("POST", "/v1/jobs", data=form, files={"model": ("m.onnx", model())})


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    folder = tmp_path_factory.mktemp("outages")
    stub, store = install(folder / "stub"), running.seaweedfs().environment
    (folder / "policy.toml").write_text("waiting = 1\nretries = 0\n")
    nobody = reserve_port()
    variables = {
        "TINYMLAAS_AMQP_URL": f"amqp://127.0.0.1:{nobody},{running.rabbitmq().url}",
        "TINYMLAAS_S3_ENDPOINT": store["TINYMLAAS_S3_ENDPOINT"],
        "TINYMLAAS_POLICY": str(folder / "policy.toml"),
        "TINYMLAAS_API_TOKENS": f"default={TOKEN}",
    }
    with contextlib.ExitStack() as held:
        keys = store["AWS_ACCESS_KEY_ID"], store["AWS_SECRET_ACCESS_KEY"]
        tokens = held.enter_context(token_service(*keys, folder))
        started = held.enter_context(
            farm(folder, ["stub"], compilers=[stub.folder], workers=0, **variables)
        )
        started.worker("prepare", **tokens.variables)
        started.worker("stub", **tokens.variables)
        started.await_ready()
        patch = held.enter_context(pytest.MonkeyPatch.context())
        for name, value in started.environment.items():
            if name.startswith(("AWS_", "TINYMLAAS_")):
                patch.setenv(name, value)
        yield Rig(started, stub, tokens, held.enter_context(Client(farm_from_environment())))


def assert_done_without_retries(job: Job) -> None:
    result = job.result()
    # Every module of the stub compiler lacks an image; any other note would tell of a retry.
    others = [note for note in result.notes if not note.startswith("the module has no image")]
    assert (result.status, others) == ("done", [])


def test_credentials_are_fetched_once_for_a_worker(rig: Rig) -> None:
    assert rig.submit("calm").result().status == "done"
    assert rig.tokens.calls == 2


def test_busy_farm_refuses_a_job_and_accepts_the_same_id_later(rig: Rig) -> None:
    first = rig.submit("long", milliseconds="600000")
    rig.client.check("long")
    for wait in (rig.client.check, rig.client.result, lambda job: list(rig.client.watch(job))):
        rig.submit("later")
        with pytest.raises(FarmBusy, match="has 1 unfinished job, which is the limit"):
            wait("later")
    answer = rig.post("later")
    assert (answer.status_code, answer.headers["Retry-After"]) == (429, "10")
    with Client() as other, pytest.raises(UnknownJob, match="was not accepted"):
        other.status("later")
    first.cancel()
    until(lambda: not rig.client.jobs().jobs)
    assert rig.submit("later").result().status == "done"


def test_job_accepted_while_the_scheduler_was_down_gets_a_record(rig: Rig) -> None:
    first, scheduler = rig.submit("longer", milliseconds="600000"), rig.farm.schedulers[0].pid
    rig.client.check("longer")
    with Client.on(RemoteFarm(farm_from_environment(), 60), promising=True) as api:
        os.kill(scheduler, signal.SIGSTOP)
        try:
            rig.submit("promised", api)
            api.check("promised")
        finally:
            os.kill(scheduler, signal.SIGCONT)
    until(lambda: rig.http("GET", "/v1/jobs/promised").json()["status"] == "failed")
    assert "which is the limit" in rig.http("GET", "/v1/jobs/promised").json()["reasons"][0]
    first.cancel()
    until(lambda: not rig.client.jobs().jobs)
    assert rig.submit("promised").result().status == "done"


def test_retried_job_does_not_report_its_earlier_failure(rig: Rig) -> None:
    for _ in range(2):
        assert rig.submit("flaky", does="crash", milliseconds="1000").result().status == "failed"
    assert rig.stub.begun().count("flaky") == 2
    assert rig.http("GET", "/v1/jobs/flaky").json()["status"] == "failed"
    rig.stub.mend()
    with Client() as other:
        job = rig.submit("flaky", other, does="crash", milliseconds="1000")
        other.check("flaky")
        assert rig.http("GET", "/v1/jobs/flaky").json()["status"] != "failed"
        assert job.result().status == "done"
    assert rig.http("GET", "/v1/jobs/flaky").json()["status"] == "done"
    listed = rig.http("GET", "/v1/jobs").json()["ended"]
    assert next(each["state"] for each in listed if each["job_id"] == "flaky") == "done"


@pytest.mark.parametrize("kind", ["killed", "frozen"])
def test_a_job_says_that_it_waits_for_the_store(rig: Rig, kind: str) -> None:
    until(lambda: not rig.client.jobs().jobs)
    job, said = rig.submit(kind, milliseconds="3000"), "the store, which does not answer"
    until(lambda: kind in rig.stub.begun())
    worker = rig.farm.workers["stub"][0]
    with away(running.seaweedfs(), kind):
        assert any(status.waits_for == (said,) for status in job.watch(120))
        until(lambda: rig.http("GET", f"/v1/jobs/{kind}").json()["waits_for"] == [said])
        worker.await_page("/readyz", said)
        worker.await_page("/metrics", "tinymlaas_store_away 1.0")
    assert_done_without_retries(job)


def test_a_job_says_that_it_waits_for_the_token_service(rig: Rig) -> None:
    rig.tokens.seconds = 300  # so short that they are renewed for each request
    worker = rig.farm.workers["stub"][0]
    worker.kill()
    worker.start()
    worker.await_page("/readyz")
    rig.tokens.fault = 503, "ServiceUnavailable"
    job = rig.submit("tokens")
    assert any("token service" in str(status.waits_for) for status in job.watch(120))
    rig.tokens.fault, rig.tokens.seconds = None, 3600
    assert_done_without_retries(job)


@pytest.mark.parametrize("queue", ["pool.stub", "compile.requests", "scheduler.outcomes"])
def test_a_deleted_queue_is_declared_again(rig: Rig, queue: str) -> None:
    until(lambda: not rig.client.jobs().jobs)
    with connect(rig.farm.amqp_url, "test") as connection:
        connection.channel().queue_delete(rig.farm.names.prefix + queue)
    assert rig.submit(queue.replace(".", "_")).result(120).status == "done"


def _disk_limit(size: str) -> None:
    server = running.rabbitmq()
    subprocess.run(
        [rabbitmq._find_server_program().with_name("rabbitmqctl"), "set_disk_free_limit", size],
        env=rabbitmq._environment(server._folder, *server._started_state.ports),
        check=True,
        capture_output=True,
    )


def test_broker_disk_alarm_is_reported_everywhere_and_only_delays_jobs(rig: Rig) -> None:
    until(lambda: not rig.client.jobs().jobs)
    job = rig.submit("alarm", milliseconds="10000")
    until(lambda: "alarm" in rig.stub.begun())
    _disk_limit("100000GB")
    try:
        for process in rig.farm.processes():
            process.await_page("/readyz", "alarm (low on disk)", status=503)
            process.await_page("/metrics", "tinymlaas_broker_blocked 1.0")
        answer = rig.post("calm")
        assert (answer.status_code, "low on disk" in answer.text) == (503, True)
        with Client(patience=3) as other, pytest.raises(BrokerBlocked, match="low on disk"):
            rig.submit("calm", other)
    finally:
        _disk_limit("64MB")
    assert job.result(120).status == "done"
    rig.farm.await_ready()
