"""Tests that notes from the inspection of a model are part of the job's end."""

from __future__ import annotations

import json

import pytest

from tests.unit.scheduler import world as worlds
from tests.unit.scheduler.world import World, request
from tinymlaas.contract.job_status import status_of_end
from tinymlaas.contract.jobs import Inspection
from tinymlaas.contract.messages import JobEnd, JobEnded
from tinymlaas.contract.report import CompileResult, ResultStatus
from tinymlaas.contract.wire import parse

NOTE = "the batch of input 'x' is dynamic: using 1"


def ended(monkeypatch: pytest.MonkeyPatch, *notes: str) -> JobEnded:
    """Return the final event of a job whose model was inspected with `notes`."""
    found = worlds.MODEL.model_copy(update={"notes": notes})
    monkeypatch.setattr(worlds, "MODEL", found)
    world = World()
    world.submit(request("a", "1"))
    world.run()
    return parse(world.events[0].encoded(), JobEnded)


def test_a_note_stands_in_the_envelope_where_old_clients_pass_it_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    event = ended(monkeypatch, NOTE, NOTE)
    assert event.remarks == (NOTE,)
    assert status_of_end(event.data, "b", event.remarks).notes == (NOTE,)
    assert "notes" not in event.data.model_dump_json(), "old clients refuse what is new in there"


def test_without_notes_everything_is_written_as_it_always_was(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    event = ended(monkeypatch)
    assert event.remarks == ()
    status = status_of_end(event.data, "b", event.remarks)
    result = CompileResult(status=ResultStatus.DONE)
    for written in (event.encoded().decode(), status.model_dump_json(), result.model_dump_json()):
        assert "notes" not in written
    assert "notes" not in worlds.MODEL.model_dump_json()


def test_notes_are_written_and_read_where_there_are_any() -> None:
    found = worlds.MODEL.model_copy(update={"notes": (NOTE,)})
    assert Inspection.model_validate_json(found.model_dump_json()) == found


@pytest.mark.parametrize("written", ["", "{", "[1]", json.dumps({"a": 1}), "x"])
def test_what_is_no_list_of_notes_says_nothing(written: str) -> None:
    end = JobEnd(tenant="a", job_id="1", state="done")
    assert JobEnded(id="1", source="x", data=end, notes=written).remarks == ()
