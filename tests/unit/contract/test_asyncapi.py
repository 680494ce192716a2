"""asyncapi.yaml says what the code does: the topology's names, the messages' types and schemas."""

from __future__ import annotations

import json
import re

import jsonschema
import pytest

from scripts.schemas import SCHEMAS
from tests.support.contract.published_schemas import API, MESSAGES, payload
from tests.support.project.project import ROOT
from tests.support.scheduler.world import World, request
from tinymlaas.broker.topology import (
    CANCEL_KEY,
    COMPILE_KEY,
    OUTCOME_KEY,
    SEEN_KEY,
    STATUS_KEY,
    Names,
    sender_routing_key,
)
from tinymlaas.contract import wire
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import TaskStatus

EVENTS = {n: m for n, m in SCHEMAS.items() if issubclass(m, Event)}


def test_every_event_is_described_with_its_type_and_schema() -> None:
    assert {f"event-{name}" for name in MESSAGES} == set(EVENTS)
    for name, message in MESSAGES.items():
        event = EVENTS[f"event-{name}"]
        assert message["name"] == event.TYPE
        assert payload(name)["properties"]["type"]["const"] == event.TYPE


def test_every_message_has_a_channel_and_every_channel_an_operation() -> None:
    used = [ref["$ref"] for c in API["channels"].values() for ref in c["messages"].values()]
    assert sorted(set(used)) == sorted(f"#/components/messages/{name}" for name in MESSAGES)
    channels = [each["channel"]["$ref"] for each in API["operations"].values()]
    assert sorted(channels) == sorted(f"#/channels/{name}" for name in API["channels"])


@pytest.mark.parametrize("name", MESSAGES)
def test_every_message_has_an_example_that_the_farm_takes(name: str) -> None:
    (example,) = MESSAGES[name]["examples"]
    jsonschema.validate(example["payload"], payload(name))
    wire.parse(json.dumps(example["payload"]).encode(), EVENTS[f"event-{name}"])


def test_asyncapi_addresses_match_the_topology() -> None:
    names, channels = Names(), API["channels"]
    addresses = {name: channel["address"] for name, channel in channels.items()}
    assert addresses["requests"] == sender_routing_key("{tenant}", COMPILE_KEY)
    assert addresses["cancels"] == sender_routing_key("{tenant}", CANCEL_KEY)
    assert addresses["questions"] == sender_routing_key("{tenant}", STATUS_KEY)
    assert addresses["outcomes"] == sender_routing_key("{pool}", OUTCOME_KEY)
    assert addresses["seen"] == sender_routing_key("{pool}", SEEN_KEY)
    assert addresses["tasks"].format(pool="tvm") == names.pool_queue("tvm")
    exchanges = {
        name: channel["bindings"]["amqp"]["exchange"]["name"]
        for name, channel in channels.items()
        if channel["bindings"]["amqp"]["is"] == "routingKey"
    }
    assert exchanges == {
        "requests": names.requests,
        "cancels": names.requests,
        "questions": names.requests,
        "results": names.results,
        "rollouts": names.rollout_events,
        "wakes": names.wakes,
        "kills": names.kill_exchange,
        "outcomes": names.workers_exchange,
        "seen": names.workers_exchange,
    }
    assert channels["results"]["parameters"]["state"]["enum"] == [s.value for s in JobState]


@pytest.mark.parametrize("inspected", [True, False])
def test_real_scheduler_messages_match_their_schemas(inspected: bool) -> None:
    world = World(inspected=inspected)
    world.submit(request("a", "1"))
    world.run(until=0.5)
    world.end(world.workers[0 if inspected else 1], TaskStatus.FAILED, reasons=("no",))
    world.run()
    tasks = [task.model_dump(mode="json") for _, _, task in world.started]
    assert tasks
    jsonschema.validate({**_envelope("task"), "data": tasks[0]}, payload("task"))
    for event in world.events:
        jsonschema.validate(json.loads(event.to_json()), payload("job-ended"))
    for _, event in world.replies:
        jsonschema.validate(json.loads(event.to_json()), payload("job-state"))


def _envelope(name: str) -> dict:
    return {"specversion": "1.0", "id": "x", "source": "x", "type": MESSAGES[name]["name"]}


def test_asyncapi_references_resolve_within_the_file() -> None:
    for ref in re.findall(r"\$ref: '#/([^']+)'", (ROOT / "asyncapi.yaml").read_text()):
        found = API
        for part in ref.split("/"):
            found = found[part]
        assert found
