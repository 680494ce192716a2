"""Tests that notes from the inspection of a model are part of the job's end."""

from __future__ import annotations

import json

import pytest

from tests.support.scheduler import world as worlds
from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded
from tinymlaas.contract.job.job_status import finished_job_status
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.contract.wire import parse

NOTE = "the batch of input 'x' is dynamic: using 1"


def ended(monkeypatch: pytest.MonkeyPatch, *notes: str) -> JobEnded:
    """Return the final event of a job whose model was inspected with `notes`."""
    found = worlds.MODEL.model_copy(update={"notes": notes})
    monkeypatch.setattr(worlds, "MODEL", found)
    world = World()
    world.submit(request("a", "1"))
    world.run()
    return parse(world.events[0].to_json(), JobEnded)


def test_notes_are_sent_in_the_envelope(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    event = ended(monkeypatch, NOTE, NOTE)
    assert event.user_notes == (NOTE,)
    assert finished_job_status(event.data, "b", event.user_notes).notes == (NOTE,)


def test_messages_without_notes_have_no_notes_field(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    event = ended(monkeypatch)
    assert event.user_notes == ()
    status = finished_job_status(event.data, "b", event.user_notes)
    result = CompileResult(status=ResultStatus.DONE)
    for written in (event.to_json().decode(), status.model_dump_json(), result.model_dump_json()):
        assert "notes" not in written
    assert "notes" not in worlds.MODEL.model_dump_json()


def test_notes_round_trip_through_serialisation() -> None:
    found = worlds.MODEL.model_copy(update={"notes": (NOTE,)})
    assert Inspection.model_validate_json(found.model_dump_json()) == found


@pytest.mark.parametrize("written", ["", "{", "[1]", json.dumps({"a": 1}), "x"])
def test_malformed_notes_are_ignored(written: str) -> None:
    end = JobEnd(tenant="a", job_id="1", state="done")
    assert JobEnded(id="1", source="x", data=end, notes=written).user_notes == ()
