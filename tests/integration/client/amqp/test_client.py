"""`tinymlaas.Client` against real processes, RabbitMQ and S3."""

from __future__ import annotations

import subprocess
import sys
import threading
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import onnx
import pytest

from tests.integration.client.amqp.farms import SECONDS, Place, submit, through_proxy
from tests.support import running
from tests.support.fixtures import own_rabbitmq  # noqa: F401
from tests.support.optional import optional
from tests.support.stub_compiler import FAST, model
from tests.support.waiting import until
from tinymlaas import Client
from tinymlaas.broker.errors import BrokerError, BrokerUnavailable
from tinymlaas.contract.client_errors import NoModule, NoScheduler, Refused, UnknownJob
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.job.order import MAX_INLINE
from tinymlaas.farm.services.rabbitmq import RabbitMQ
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged
from tinymlaas.system.settings import farm_from_environment


def test_resubmitting_a_client_chosen_job_id_gives_the_same_job(
    client: Client, place: Place
) -> None:
    first = submit(client, "once", 300, job_id="my-id")
    with Client() as other:
        again = submit(other, "once", 300, job_id="my-id")
        assert first.result(SECONDS) == again.result(SECONDS)
        assert again.status().status is JobState.DONE
    assert place.stub.begun().count("once") == 1
    for milliseconds in (300, 400):  # the same order, and another one, when the job is over
        late = submit(client, "once", milliseconds, job_id="my-id")
        if milliseconds == 300:
            assert late.result(SECONDS).status is JobState.DONE
    with Client() as other:
        with pytest.raises(Refused, match="different request"):
            submit(other, "once", 400, job_id="my-id").result(SECONDS)
        assert other.status("my-id").status is JobState.DONE, "the job itself is what it was"
    with pytest.raises(
        Refused, match="different request"
    ):  # though this client has heard of its end
        submit(client, "once", 400, job_id="my-id").result(SECONDS)


def test_job_id_cannot_be_reused_for_a_different_order(client: Client, tmp_path: Path) -> None:
    """Or its end and its module are those of the first."""
    first = submit(client, "taken", 600_000, job_id="taken")
    with Client() as other:
        second = submit(other, "other", 100, job_id="taken")
        with pytest.raises(Refused, match="different request, not finished yet"):
            other.check("taken")
        assert first.cancel().status is JobState.CANCELLED
        client.check("taken")
        for ask in (
            lambda: other.check("taken"),
            second.result,
            lambda: list(second.watch()),
            lambda: second.fetch(tmp_path),
        ):
            with pytest.raises(Refused, match="different request"):
                ask()
    assert not any(tmp_path.iterdir())


def test_relative_deadline_ignores_client_clock_skew(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Slow(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime.now(tz) - timedelta(minutes=10)

    monkeypatch.setattr("tinymlaas.client.orders.compile_order.datetime", Slow)
    job = submit(client, "slow-clock", 100, deadline=timedelta(minutes=8))
    assert job.result(SECONDS).status is JobState.DONE


def test_many_clients_can_watch_a_job_and_join_late(client: Client) -> None:
    job = submit(client, "watched", 1000)
    ends: list[list[JobStatus]] = []

    def follow(own: Client) -> None:
        ends.append(list(own.watch(job.id, SECONDS)))

    with Client() as other:
        threads = [
            threading.Thread(target=follow, args=(each,)) for each in (client, client, other)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert len(ends) == 3
        assert len({each[-1].model_dump_json() for each in ends}) == 1
        assert all(sum(status.final for status in each) == 1 for each in ends)
        assert any(status.status is JobState.COMPILING for each in ends for status in each)
        assert list(other.watch(job.id)) == [ends[0][-1]], "of an ended job only its end is told"


def test_large_model_is_uploaded_and_sent_by_reference(client: Client, place: Place) -> None:
    large = onnx.load_model_from_string(model())
    large.doc_string = "x" * (MAX_INLINE + 1)
    data = large.SerializeToString()
    job = client.submit(data, FAST, compiler="stub", name="large")
    assert job.result(SECONDS).status is JobState.DONE
    assert place.running.store.get(keys.tenant_blob(client.tenant, sha256(data))) == data


def test_tenant_sees_only_its_own_jobs(client: Client) -> None:
    job = submit(client, "mine")
    assert job.result(SECONDS).status is JobState.DONE
    with Client(tenant="somebody-else") as other:
        for ask in (other.status, other.cancel, other.replay, other.result):
            with pytest.raises(UnknownJob, match="somebody-else has no job"):
                ask(job.id)
    for wrong in ("", "../../x", "a/b", "a.b", "a*", "#", "x" * 65, "ü", "a\n"):
        with pytest.raises(UsageError, match="not a job id"):
            client.status(wrong)
        with pytest.raises(UsageError, match="not a job id"):
            submit(client, "wrong", job_id=wrong)


def test_module_not_matching_its_signature_is_not_delivered(
    client: Client, place: Place, tmp_path: Path
) -> None:
    job = submit(client, "damaged")
    done = job.result(SECONDS)
    with pytest.raises(VerificationError, match="not signed by a trusted key"):
        job.fetch(tmp_path, LocalSigner.generate().public_key.pem)
    with pytest.raises(VerificationError, match="PEM"):
        job.fetch(tmp_path, b"no key")
    store = place.running.store
    store.client.put_object(Bucket=store.bucket, Key=done.module, Body=b"something else")
    try:
        with pytest.raises(ObjectDamaged):
            job.fetch(tmp_path)
    finally:
        store.client.delete_object(Bucket=store.bucket, Key=done.module)
    with pytest.raises(NoModule, match="no longer in the store"):
        job.fetch(tmp_path)
    assert not list(tmp_path.iterdir())


def test_client_recovers_from_a_lost_connection(place: Place) -> None:
    with through_proxy() as (settings, proxy), Client(settings) as client:
        job = submit(client, "interrupted", 2000)
        watched: list[JobStatus] = []
        thread = threading.Thread(target=lambda: watched.extend(job.watch(SECONDS)))
        thread.start()
        until(lambda: any(each.status is JobState.COMPILING for each in watched))
        proxy.cut()
        assert client.status(submit_elsewhere()).status is JobState.DONE, "the store tells"
        until(lambda: "interrupted" in _ended(place))
        proxy.mend()
        thread.join(SECONDS)
        assert watched[-1].status is JobState.DONE
        assert submit(client, "interrupted", 2000).result(SECONDS).status is JobState.DONE
        assert proxy.connections >= 4, "two before, two after"


@pytest.mark.slow
@pytest.mark.skipif(
    running.AMQP_URL is not None, reason=optional("the RabbitMQ given is not ours to kill")
)
def test_killed_broker_only_delays_the_client(
    client: Client,
    place: Place,
    own_rabbitmq: RabbitMQ,  # noqa: F811
) -> None:
    job = submit(client, "restarted", 2000)
    watched: list[JobStatus] = []
    thread = threading.Thread(target=lambda: watched.extend(job.watch(2 * SECONDS)))
    thread.start()
    until(lambda: "restarted" in place.stub.begun())
    own_rabbitmq.kill()
    own_rabbitmq.start()
    later = submit(client, "later")
    thread.join(2 * SECONDS)
    assert watched[-1].status is JobState.DONE
    assert later.result(SECONDS).status is JobState.DONE
    assert place.stub.begun().count("restarted") == 1


def submit_elsewhere() -> str:
    with Client() as other:
        return submit(other, "elsewhere").result(SECONDS).job_id


def _ended(place: Place) -> set[str]:
    return {entry.name for entry in place.stub.journal() if entry.event == "end"}


def test_client_reports_unreachable_farm_services(place: Place) -> None:
    settings = farm_from_environment()
    host = settings.amqp_url.rpartition("@")[2]
    cases = {
        "amqp://u:p@127.0.0.1:9/": (BrokerUnavailable, "cannot reach RabbitMQ"),
        f"amqp://nobody:wrong@{host}": (BrokerError, "refuses the login"),
    }
    for url, (kind, said) in cases.items():
        with (
            Client(replace(settings, amqp_url=url), patience=1.0) as client,
            pytest.raises(kind, match=said),
        ):
            submit(client, "unheard")
    with (
        Client(replace(settings, prefix="nowhere."), patience=1.0) as client,
        pytest.raises(BrokerError, match="tinymlaas farm declare"),
    ):
        submit(client, "unheard")


def test_without_a_scheduler_requests_wait_and_status_says_so(client: Client, place: Place) -> None:
    (scheduler,) = place.running.schedulers
    scheduler.kill()
    try:
        job = submit(client, "waiting")
        with pytest.raises(NoScheduler, match="1 request waits"):
            client.status(job.id, timeout=1.0)
        assert not client.queue(timeout=1.0).scheduler
        assert client.queue(timeout=0.1).unread >= 1
    finally:
        scheduler.start()
    assert job.result(SECONDS).status is JobState.DONE


ALONE = """
import importlib.abc, sys
class Absent(importlib.abc.MetaPathFinder):
    names = {"dramatiq", "jinja2", "opentelemetry", "prometheus_client", "structlog", "onnx"}
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in self.names:
            raise ModuleNotFoundError(name)
sys.meta_path.insert(0, Absent())
import pika
before = pika.BasicProperties.decode
from pathlib import Path
from tinymlaas import Client
with Client() as client:
    job = client.submit(Path(sys.argv[1]), sys.argv[2], compiler="stub")
    print(job.result(90).status, job.fetch(sys.argv[3]).module)
assert pika.BasicProperties.decode is before
"""


def test_client_needs_no_farm_code_and_has_no_global_side_effects(
    place: Place, tmp_path: Path
) -> None:
    (tmp_path / "alone.onnx").write_bytes(model())
    arguments = [str(tmp_path / "alone.onnx"), FAST, str(tmp_path / "out")]
    done = subprocess.run(
        [sys.executable, "-c", ALONE, *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=SECONDS,
    )
    assert done.stdout == f"done {tmp_path}/out/alone-{FAST}.zip\n", done.stderr[-2000:]
