"""Webhooks of a real farm, verified by the library of Standard Webhooks."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import jsonschema
import pytest
from standardwebhooks import Webhook

from scripts.schemas import FOLDER
from tests.support.farm import RunningFarm, farm
from tests.support.http_api import Http
from tests.support.receiver import Call, Receiver, receiving
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import HttpClient
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import (
    Command,
    RolloutDetail,
    RolloutState,
    RolloutStatus,
)
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

TOKENS = {"acme": "the-token-of-tenant-acme", "lab": "the-token-of-tenant-lab"}
SCHEMA = json.loads((FOLDER / "webhook.schema.json").read_text())


@dataclass
class Place:
    running: RunningFarm
    server: Receiver

    def http(self, tenant: str = "acme") -> Http:
        return Http(self.running.schedulers[-1].url, TOKENS[tenant])

    def add(self, path: str, tenant: str = "acme", **more: object) -> dict:
        order = {"url": self.server.url + path, **more}
        return self.http(tenant)("POST", "/v1/webhooks", 201, json=order).json()

    def job(self, job_id: str, tenant: str = "acme") -> dict:
        data = {"board": FAST, "compiler": "stub", "job_id": job_id}
        files = {"model": ("net.onnx", model())}
        return self.http(tenant)("POST", "/v1/jobs?wait=100", 200, files=files, data=data).json()

    def listed(self) -> list[dict]:
        return self.http()("GET", "/v1/webhooks", 200).json()["webhooks"]


@pytest.fixture(scope="module")
def whole() -> Iterator[Place]:
    with (
        guardian.scratch_folder("test-webhooks") as folder,
        receiving() as server,
        farm(
            folder / "farm",
            ["stub"],
            compilers=[install(folder / "stub").folder],
            TINYMLAAS_API_TOKENS=",".join(map("=".join, TOKENS.items())),
            TINYMLAAS_WEBHOOK_HOSTS=server.url,
        ) as running,
    ):
        yield Place(running, server)


@pytest.fixture
def place(whole: Place) -> Iterator[Place]:
    yield whole
    whole.server.answer = lambda _: (204, {})
    for tenant in TOKENS:
        for each in whole.http(tenant)("GET", "/v1/webhooks", 200).json()["webhooks"]:
            whole.http(tenant)("DELETE", f"/v1/webhooks/{each['id']}", 200)


def verified(webhook: dict, call: Call) -> dict:
    event = Webhook(webhook["secret"]).verify(call.body, call.headers)
    jsonschema.validate(event, SCHEMA)
    return event


def test_job_end_event_reaches_only_its_tenants_webhook(place: Place) -> None:
    place.add("/of-lab", "lab")
    place.add("/rollouts", events=["rollout.ended"])
    ours = place.add("/jobs")
    place.job("first")
    until(lambda: place.server.at("/jobs"))
    event = verified(ours, place.server.at("/jobs")[0])
    assert (event["type"], event["tenant"]) == ("job.ended", "acme")
    assert (event["data"]["job_id"], event["data"]["state"]) == ("first", "done")
    assert event["data"]["module"] == sha256(
        place.http()("GET", "/v1/jobs/first/module", 200).content
    )
    assert [each.path for each in place.server.calls] == ["/jobs"]
    assert "whsec_" not in str(place.listed())
    place.http("lab")("DELETE", f"/v1/webhooks/{ours['id']}", 404)
    refused = place.http().reason("POST", "/v1/webhooks", 400, json={"url": "https://other.test/"})
    assert "TINYMLAAS_WEBHOOK_HOSTS" in refused


def test_webhook_is_retried_after_the_scheduler_is_killed(place: Place) -> None:
    """The first attempt is cut off by a kill, and another kill comes during the pause."""
    killed = threading.Event()

    def answer(_: Call) -> tuple[int, dict[str, str]]:
        killed.wait(120)
        return 200 if len(place.server.at("/flaky")) > 2 else 503, {}

    def restart() -> None:
        place.running.schedulers[-1].kill()
        killed.set()
        place.running.scheduler().await_page("/readyz", "active")

    place.server.answer = answer
    ours = place.add("/flaky")
    place.job("second")
    until(lambda: place.server.at("/flaky"))
    restart()
    until(lambda: "is retried" in place.running.schedulers[-1].log.read_text())
    restart()
    until(lambda: len(place.server.at("/flaky")) > 2 and not place.listed()[0]["problem"])
    calls = place.server.at("/flaky")
    assert {verified(ours, each)["data"]["job_id"] for each in calls} == {"second"}
    assert len({each.headers["webhook-id"] for each in calls}) == 1


def test_a_secret_is_rotated_between_two_attempts_which_are_both_listed(place: Place) -> None:
    webhooks = HttpClient(place.running.schedulers[-1].url, TOKENS["acme"]).webhooks
    first, rotated = webhooks.add(f"{place.server.url}/rotated"), []

    def answer(_: Call) -> tuple[int, dict[str, str]]:
        if rotated:
            return 204, {}
        rotated.append(webhooks.rotate(first.id))
        return 503, {}

    place.server.answer = answer
    place.job("rotated")
    until(lambda: len(webhooks.deliveries(first.id).deliveries) == 2)
    call = place.server.at("/rotated")[1]
    assert verified({"secret": first.secret}, call) == verified({"secret": rotated[0].secret}, call)
    second, failed = webhooks.deliveries(first.id).deliveries
    assert [(d.attempt, d.outcome, d.status, d.subject, d.id) for d in (failed, second)] == [
        (1, "retried", 503, "rotated", call.headers["webhook-id"]),
        (2, "delivered", 204, "rotated", call.headers["webhook-id"]),
    ]
    assert failed.time < failed.next_attempt <= second.time
    assert second.next_attempt is None


def test_webhook_answering_410_is_disabled(place: Place) -> None:
    place.server.answer = lambda call: (410 if call.path == "/gone" else 204, {})
    place.add("/gone")
    place.add("/stays")
    place.job("third")
    until(lambda: place.listed()[0]["disabled"])
    assert place.listed()[0]["problem"] == "it answered HTTP 410"
    where = f"/v1/webhooks/{place.listed()[0]['id']}/deliveries"
    until(lambda: "abandoned" in place.http()("GET", where, 200).text)
    place.job("fourth")
    until(lambda: len(place.server.at("/stays")) == 2)
    assert len(place.server.at("/gone")) == 1


def test_hanging_webhook_server_delays_no_other_webhook(place: Place) -> None:
    released = threading.Event()
    place.server.answer = lambda call: (released.wait(120 * (call.path == "/hangs")), (204, {}))[1]
    for _ in range(9):
        place.add("/hangs")
    place.add("/own")
    place.add("/quick", "lab")
    place.job("fifth")
    until(lambda: len(place.server.at("/hangs")) == 9 and place.server.at("/own"))
    place.job("sixth", "lab")
    until(lambda: place.server.at("/quick"))
    assert len(place.server.at("/hangs")) == 9, "none of them has timed out meanwhile"
    released.set()


def test_each_rollout_end_triggers_one_webhook(place: Place) -> None:
    """A killed server has left the first untold; the second comes about while a server runs."""
    ours = place.add("/fleet")
    fleet = FleetStore(place.running.store, "acme")
    needs = {"core": "cortex-m4", "fpu": "none", "mve": "none", "dsp": True}
    image = RolloutImage(**needs, bytes=1, arena_bytes=1, digest="0" * 64)
    for number in (1, 2):
        names = {"rollout_id": f"net-{number}", "model": "net", "version": number}
        fleet.add_rollout_order(RolloutOrder(**names, images=(image,)))
        if number == 1:
            ended = {"state": RolloutState.STOPPED, "detail": RolloutDetail()}
            fleet.write_status(RolloutStatus(**names, **ended))
        else:
            fleet.add_command(number, Command.STOP)
        place.running.device_server(TINYMLAAS_TENANT="acme")
        announced = partial(place.running.store.list, "fleets/acme/announced/")
        # The second server stands by until the killed one has been silent for long enough.
        until(lambda n=number, listed=announced: len([*listed()]) == n, 180)
        until(lambda n=number: len(place.server.at("/fleet")) >= n)
        place.running.device_servers[-1].kill()
    events = [verified(ours, each) for each in place.server.at("/fleet")]
    assert [
        (each["type"], each["data"]["rollout_id"], each["data"]["state"]) for each in events
    ] == [
        ("rollout.ended", "net-1", "stopped"),
        ("rollout.ended", "net-2", "stopped"),
    ]
