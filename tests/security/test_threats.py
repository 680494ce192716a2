"""Tries rows of the threat table in docs/reference/threats.md on a farm with real servers.

The other rows have tests of their own: a compiler in `test_farm.py`, the users of RabbitMQ and S3
in `integration/farm/rights`, and the owner of S3 in `integration/storage/healing`.
"""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pika
import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.integration.farm.processes.running_up import family
from tests.integration.storage.healing.damage import edit
from tests.security.hostile import NEEDLE
from tests.security.hostile_models import HOSTILE
from tests.support import processes
from tests.support.farm import farm, stop
from tests.support.stub_compiler import model
from tinymlaas.contract.job.client_messages import JobEnd, JobState
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import SignatureRefused
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.module.signing.result_statement import encode_result_statement
from tinymlaas.storage import keys

# A forked signer would be no child of its worker, and `signer_of` would not find it.
pytestmark = [pytest.mark.slow, pytest.mark.no_fork]
TENANT = "secretive"
SECONDS = 600


def order(data: bytes, filename: str = "relu.onnx") -> CompileOrder:
    return CompileOrder(
        tenant=TENANT,
        name="unannounced",
        model=Payload.of(data, TENANT, filename),
        board="nucleo-f446re",
        compiler="native/portable",
        options={"objective": "latency"},
    )


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    folder = tmp_path_factory.mktemp("threats")
    with (
        farm(folder, ["native"], TINYMLAAS_KEYRING=str(folder / "keys/keyring.json")) as running,
        contextlib.closing(Desk(running)) as opened,
    ):
        yield opened


@pytest.fixture(scope="module")
def done(desk: Desk) -> JobEnd:
    end = desk.end(desk.submit(order(model())), SECONDS)
    assert end.state is JobState.DONE, end.reasons
    return end


def signer_of(desk: Desk, pool: str) -> RemoteSigner:
    """Connect to a worker's signer, as code in that worker could."""
    (worker,) = desk.farm.workers[pool]
    commands = (processes.command_line(pid).split() for pid in family(worker.pid))
    words = next(each for each in commands if "--socket" in each)
    return RemoteSigner(Path(words[words.index("--socket") + 1]))


def test_the_author_of_a_model_spoils_only_that_job(desk: Desk, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text(NEEDLE)
    hostile = [desk.submit(order(make(secret), name)) for name, make, _ in HOSTILE.values()]
    honest = desk.submit(order(model()))
    for end in desk.all_ended(hostile, SECONDS):
        assert end.state is JobState.REJECTED, end.reasons
        assert NEEDLE not in end.model_dump_json()
    assert desk.end(honest, SECONDS).state is JobState.DONE
    assert all(process.running for process in desk.farm.processes())


def test_a_worker_signs_only_for_its_pool_and_prepare_signs_no_module(
    desk: Desk, done: JobEnd
) -> None:
    digest = keys.Key(done.result.module).sha256
    (stored,) = desk.farm.store.list(keys.envelopes_prefix(digest))
    envelope = json.loads(desk.farm.store.get(stored.key))

    def provenance(pool: bytes) -> bytes:
        payload = base64.b64decode(envelope["payload"]).replace(b"native", pool)
        return dsse.pae(envelope["payloadType"], payload)

    statements = {
        "native's module": provenance(b"native"),
        "tvm's module": provenance(b"tvm"),
        "prepare's module": provenance(b"prepare"),
        "native's build": encode_result_statement(keys.action_outcome("native", digest), b"{}"),
        "tvm's build": encode_result_statement(keys.action_outcome("tvm", digest), b"{}"),
        "a quantisation": encode_result_statement(keys.quantisation_outcome(digest), b"{}"),
    }
    signed = {"native": [], "prepare": []}
    for pool, names in signed.items():
        for name, statement in statements.items():
            with contextlib.suppress(SignatureRefused):
                signer_of(desk, pool).sign(statement)
                names.append(name)
    assert signed == {
        "native": ["native's module", "native's build"],
        "prepare": ["a quantisation"],
    }


def test_open_ports_name_no_tenant_job_or_model(desk: Desk, done: JobEnd) -> None:
    for process in desk.farm.processes():
        for path in ("/metrics", "/readyz", "/healthz"):
            status, text = process.get(path)
            assert status == 200
            private = (TENANT, done.job_id, done.order.name, "relu.onnx")
            assert not [each for each in private if each in text]


def test_logs_have_no_secret_and_no_model(desk: Desk, done: JobEnd) -> None:
    running = desk.farm
    logs = "".join(process.log.read_text() for process in running.processes())
    assert done.job_id in logs
    secrets = [
        running.environment["AWS_SECRET_ACCESS_KEY"],
        urlsplit(running.amqp_url).password,
        base64.b64encode(model()).decode()[:40],
        repr(model())[2:42],
        "PRIVATE KEY",
    ]
    assert not [each for each in secrets if each in logs]


def test_the_owner_of_broker_and_bucket_cannot_have_other_code_signed(
    desk: Desk, done: JobEnd
) -> None:
    running = desk.farm
    winner = done.result.candidates[done.result.chosen]
    built = keys.module_archive(winner.built_digest)
    objects = {built.path: running.store.get(built)}
    edit(objects, built.path, b"")
    (forged,) = map(keys.Key, objects.keys() - {built.path})
    running.store.put(forged, objects[forged.path])

    # The same order then needs only its last step, whose task waits in the queue.
    stop([*running.schedulers, *running.workers["native"]])
    running.store.delete(keys.action_outcome("native", winner.finish_digest))
    running.schedulers[0].start()
    job = desk.submit(order(model()))
    queue = running.names.pool_queue("native")
    desk.until(lambda: desk.count(queue) == 1, SECONDS)
    with pika.BlockingConnection(pika.URLParameters(running.amqp_url)) as connection:
        channel = connection.channel()
        _, properties, task = channel.basic_get(queue, auto_ack=True)
        edited = task.replace(built.sha256.encode(), forged.sha256.encode())
        assert edited != task
        channel.basic_publish("", queue, edited, properties)
    modules = {each.key for each in running.store.list("modules/")}
    (worker,) = running.workers["native"]
    worker.start()

    assert desk.end(job, SECONDS).result.module == done.result.module
    assert "is not the module that its pool builds" in worker.log.read_text()
    assert {each.key for each in running.store.list("modules/")} == modules
