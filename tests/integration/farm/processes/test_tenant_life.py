"""The tenants of `farm up --private`: removed, renewed, left out and erased, beside one that stays.

Each credential of the others is tried against each kind of resource of `acme`, and each former
credential against those of its own tenant too.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pika
import pytest
import requests
from aiocoap import Code

from tests.integration.farm.processes.running_up import Client, Up, farm_up
from tests.integration.farm.rights import attempts
from tests.support import stub_compiler
from tests.support.devices.coap_requests import ask
from tests.support.devices.lines import SecureLine
from tests.support.http_api import Http
from tests.support.ports import reserve_port
from tests.support.receiver import Receiver, receiving
from tests.support.waiting import until
from tinymlaas import HttpClient
from tinymlaas.broker.topology import Names
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.farm.web.api.access_file import SCOPES, with_new_token
from tinymlaas.farm.web.api.application import OPERATIONS
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.s3 import S3Store
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

STAYING, LOCKED_OUT = ("acme", "rival", "leaked"), ("gone", "leaked", "unnamed")
TENANTS = (*STAYING, "gone", "unnamed")
NAMES = Names()
SHARED_MODEL, PRIVATE_MODEL = stub_compiler.model(16), stub_compiler.model(24, "Neg")


@dataclass
class Tenant:
    """A tenant as it was before the farm was restarted."""

    name: str
    env: Mapping[str, str]
    listed_token: str
    device_key: str = ""
    webhook: dict[str, Any] = field(default_factory=dict)
    connection: Any = None

    @property
    def dtls_port(self) -> int:
        return int(self.env["TINYMLAAS_DEVICES_URL"].rpartition(":")[2]) + 1


@dataclass
class Place:
    up: Up
    before: dict[str, Tenant]
    receiver: Receiver

    def now(self, tenant: str) -> dict[str, str]:
        return self.up.exported("env" if tenant == "acme" else f"{tenant}.env")

    def http(self, tenant: str) -> Http:
        return http_of(self.now(tenant))

    @property
    def operator(self) -> Any:
        return s3_of(self.up.exported("operator.env"))


def http_of(env: Mapping[str, str]) -> Http:
    return Http(env["TINYMLAAS_API_URL"], env["TINYMLAAS_API_TOKEN"])


def s3_of(env: Mapping[str, str]) -> Any:
    names = ("TINYMLAAS_S3_ENDPOINT", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    return attempts.s3_client(*(env[name] for name in names))


def compile_model(http: Http, job: str, model: bytes, name: str = "net") -> None:
    data = {"board": "host", "compiler": "stub", "job_id": job, "name": name}
    ended = http("POST", "/v1/jobs?wait=100", 200, files={"model": ("m.onnx", model)}, data=data)
    assert ended.json()["status"] == "done", ended.text


def settle_in(tenant: Tenant, receiver: Receiver) -> None:
    """Give a tenant one of each kind of resource, and leave a connection open."""
    http, name = http_of(tenant.env), tenant.name
    hook = {"url": f"{receiver.url}/{name}"}
    tenant.webhook = http("POST", "/v1/webhooks", 201, json=hook).json()
    compile_model(http, f"{name}-job", SHARED_MODEL)
    http("POST", "/v1/pins", 200, json={"target": f"{name}-job"})
    added = http("POST", "/v1/devices", 200, json={"names": [f"{name}-pump"]}).json()
    tenant.device_key = added["devices"][f"{name}-pump"]["key"]
    until(lambda: SecureLine(tenant.dtls_port).shake(f"{name}-pump", tenant.device_key))
    needs = {"core": "cortex-m4", "fpu": "none", "mve": "none", "dsp": True}
    image = RolloutImage(**needs, bytes=1, arena_bytes=1, digest="0" * 64)
    order = RolloutOrder(rollout_id=f"{name}-1", model=name, version=1, images=(image,))
    FleetStore(S3Store(s3_of(tenant.env), "tinymlaas"), name).add_rollout_order(order)
    url = tenant.env["TINYMLAAS_AMQP_URL"]
    with attempts.queues_of(url, name, NAMES):
        tenant.connection = pika.BlockingConnection(pika.URLParameters(f"{url}?heartbeat=0"))
    until(lambda: receiver.at(f"/{name}"))


def named(tenants: tuple[str, ...]) -> list[str]:
    return ["--private", "--pool", "stub", *(f"--tenant={name}" for name in tenants)]


@pytest.fixture(scope="module")
def place() -> Iterator[Place]:
    with guardian.scratch_folder("test-tenants") as folder, receiving() as receiver:
        stub, state = stub_compiler.install(folder / "stub"), folder / "state"
        access, listed = folder / "access.toml", {}
        state.mkdir()
        for name in TENANTS:
            (state / f"devices-{name}.port").write_text(str(reserve_port()))
            listed[name], text = with_new_token(access, name, "ci", SCOPES, None)
            access.write_text(text)
        variables = {
            "TINYMLAAS_COMPILERS": str(stub.folder),
            "TINYMLAAS_UNSAFE_NO_SANDBOX": "1",
            "TINYMLAAS_WEBHOOK_HOSTS": receiver.url,
            "TINYMLAAS_API_ACCESS": str(access),
        }
        with farm_up(state, *named(TENANTS), variables=variables) as up:
            first = Place(up, {}, receiver)
            before = {name: Tenant(name, first.now(name), listed[name]) for name in TENANTS}
            for tenant in before.values():
                settle_in(tenant, receiver)
            gone = http_of(before["gone"].env)
            compile_model(gone, "private", PRIVATE_MODEL)
            gone("POST", "/v1/pins", 200, json={"target": "private"})
            compile_model(gone, "renamed", SHARED_MODEL, "secret_product")
            until(lambda: len(receiver.at("/gone")) == 3)
            with Client(before["gone"].env) as client:  # more than the farm does before it stops
                waiting = stub.order("gone", "waiting", milliseconds="3000")
                for number in range(5):
                    client.submit(
                        f"waiting-{number}", waiting.model_copy(update={"name": f"w{number}"})
                    )
        receiver.calls.clear()
        changes = ("--without", "gone", "--renew", "leaked")
        with farm_up(state, *named(STAYING), *changes, variables=variables) as up:
            yield Place(up, before, receiver)


def routes_of(tenant: Tenant) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield method, path and body of each route, with the names of the tenant's resources."""
    ids = {"jobs": f"{tenant.name}-job", "rollouts": f"{tenant.name}-1"}
    ids["webhooks"] = tenant.webhook["id"]
    bodies = {"steer_rollout": {"command": "pause"}, "label_device": {"labels": {"site": "x"}}}
    bodies["add_pin"] = {"target": ids["jobs"]}
    bodies["repeat_job"] = {"board": "host", "keep": ["model"]}
    for route in OPERATIONS:
        (method,), area = route.methods, route.path.split("/")[2]
        name = "host" if area == "boards" else f"{tenant.name}-pump"
        path = route.path_format.format(
            id=ids.get(area), name=name, target=ids["jobs"], system="cmake", digest="0" * 64
        )
        if route.name == "measure_on_new_recordings":
            yield method, path, {"files": {"data": ("data.csv", b"x,label\n1,a\n")}}
        else:
            yield method, path, {"json": bodies[route.name]} if route.name in bodies else {}


def request(place: Place, token: str, method: str, path: str, **body: Any) -> requests.Response:
    http = Http(place.up.env["TINYMLAAS_API_URL"], token)
    return http.session.request(method, http.url + path, timeout=120, **body)


def holdings(place: Place, tenant: Tenant) -> dict[str, Any]:
    """Return what a tenant sees of its own resources; this shows that their routes find them."""
    name, http = tenant.name, place.http(tenant.name)
    paths = (f"jobs/{name}-job", f"devices/{name}-pump", f"rollouts/{name}-1/order", "webhooks")
    return {path: http("GET", f"/v1/{path}", 200).json() for path in (*paths, "pins")}


def test_no_token_of_another_tenant_reaches_a_job_pin_device_rollout_or_webhook(
    place: Place,
) -> None:
    acme = place.before["acme"]
    before = holdings(place, acme)
    for token in (place.now("rival")["TINYMLAAS_API_TOKEN"], place.before["rival"].listed_token):
        for method, path, body in routes_of(acme):
            answer = request(place, token, method, path, **body)
            if "acme" not in f"{path} {body}" and acme.webhook["id"] not in path:
                assert "acme" not in answer.text, (method, path)
            elif method == "PATCH":  # it labels a device of that name in the caller's own fleet
                request(place, token, "DELETE", path)
            else:
                unknown = 400 if path.startswith("/v1/pins/") else 404
                assert answer.status_code == unknown, (method, path, answer.text)
    assert holdings(place, acme) == before


@pytest.mark.parametrize("name", LOCKED_OUT)
def test_a_former_token_is_refused_on_every_route(place: Place, name: str) -> None:
    former = place.before[name]
    tokens = [former.env["TINYMLAAS_API_TOKEN"], *[former.listed_token] * (name == "gone")]
    for token in tokens:
        for owner in (former, place.before["acme"]):
            for method, path, body in routes_of(owner):
                assert request(place, token, method, path, **body).status_code == 401, path


@pytest.mark.parametrize("name", ["rival", *LOCKED_OUT])
def test_no_password_or_key_reaches_the_queues_or_objects_of_another(
    place: Place, name: str
) -> None:
    env = place.before[name].env
    with attempts.queues_of(place.now("acme")["TINYMLAAS_AMQP_URL"], "acme", NAMES):
        assert attempts.allowed_on_broker(env["TINYMLAAS_AMQP_URL"], "acme", NAMES) == set()
    assert attempts.allowed_in_bucket(s3_of(env), name, "acme", place.operator) == set()


@pytest.mark.parametrize("name", LOCKED_OUT)
def test_revoked_password_or_key_loses_access_to_its_own_tenant(place: Place, name: str) -> None:
    former = place.before[name]
    assert attempts.is_closed_by_broker(former.connection)
    assert not attempts.can_log_in(former.env["TINYMLAAS_AMQP_URL"])
    assert attempts.allowed_in_bucket(s3_of(former.env), name, name, place.operator) == set()


def test_a_device_key_opens_only_the_server_of_a_tenant_that_is_served(place: Place) -> None:
    for device in place.before.values():
        for server in ("acme", device.name):
            line, pump = SecureLine(place.before[server].dtls_port), f"{device.name}-pump"
            expected = server == device.name and server in STAYING
            assert line.shake(pump, device.device_key, seconds=60 if expected else 2) == expected
            if expected:
                assert ask(line, "rd", "ep=other-pump").code == Code.FORBIDDEN


@pytest.mark.parametrize("name", STAYING)
def test_a_tenant_that_stays_keeps_its_work_and_only_renewal_changes_credentials(
    place: Place, name: str
) -> None:
    before, now = place.before[name], place.now(name)
    secrets = ("TINYMLAAS_API_TOKEN", "TINYMLAAS_AMQP_URL", "AWS_SECRET_ACCESS_KEY")
    assert [before.env[each] != now[each] for each in secrets] == 3 * [name == "leaked"]
    assert holdings(place, before)["webhooks"]["webhooks"]
    assert s3_of(now).head_object(Bucket="tinymlaas", Key=f"jobs/{name}/{name}-job/result.json")
    with pika.BlockingConnection(pika.URLParameters(now["TINYMLAAS_AMQP_URL"])) as connection:
        connection.channel().queue_declare(f"tenant.{name}.quorum", passive=True)


def test_only_a_removed_tenant_loses_its_queues(place: Place) -> None:
    url = place.up.exported("operator.env")["TINYMLAAS_AMQP_URL"]
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        connection.channel().queue_declare("tenant.unnamed.quorum", passive=True)
        for kind in ("classic", "quorum"):
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="404"):
                connection.channel().queue_declare(f"tenant.gone.{kind}", passive=True)
    assert "tenant unnamed is left out" in place.up.said()


def test_a_removed_tenants_jobs_are_rejected_and_its_webhook_is_not_called(place: Place) -> None:
    def record() -> dict[str, Any]:
        with contextlib.suppress(place.operator.exceptions.NoSuchKey):
            found = place.operator.get_object(
                Bucket="tinymlaas", Key="jobs/gone/waiting-4/result.json"
            )
            return json.load(found["Body"])["data"]
        return {}

    until(record)
    assert record()["reasons"] == [
        "tenant gone was removed from this farm. Ask the farm's operator for access"
    ]
    compile_model(place.http("acme"), "later", SHARED_MODEL)
    until(lambda: any(b'"later"' in call.body for call in place.receiver.at("/acme")))
    assert not place.receiver.at("/gone")


def test_erasing_a_tenant_removes_its_data_and_keeps_shared_objects(
    place: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = S3Store(place.operator, "tinymlaas")

    def erase(env: Mapping[str, str], *more: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "tinymlaas", "store", "erase", "--tenant", "gone", *more]
        return subprocess.run(
            command, env=os.environ | env, capture_output=True, text=True, check=False
        )

    def traces() -> set[str]:
        pattern = f"gone[/.]|secret_product|{sha256(PRIVATE_MODEL)}".encode()
        contents = {
            info.key.path: store.get(info.key)
            for info in store.list()
            if "fleets/" not in info.key.path
        }
        named = {path for path, data in contents.items() if re.search(pattern, data)}
        return named | {path for path, _ in store.paths("") if re.search(pattern, path.encode())}

    operator, before = place.up.exported("operator.env"), traces()
    assert {path.split("/")[0] for path in before} >= {"blobs", "modules", "fleets", "webhooks"}
    assert erase(place.now("rival"), "--yes").returncode
    shown = erase(operator).stdout
    assert "webhooks, their secrets" in shown
    assert "nothing was deleted" in shown
    assert traces() >= before
    done = erase(operator, "--yes")
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    assert traces() == set()
    assert "it has nothing of the tenant gone" in erase(operator).stdout

    stub = stub_compiler.Stub(place.up.state.parent / "stub", "stub")
    built = stub.begun().count("net")
    compile_model(place.http("rival"), "again", SHARED_MODEL)
    assert stub.begun().count("net") == built, "the shared module is still in the cache"
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    with HttpClient(
        operator["TINYMLAAS_API_URL"], place.now("acme")["TINYMLAAS_API_TOKEN"]
    ) as acme:
        assert Path(acme.fetch("acme-job", tmp_path).module).exists()
