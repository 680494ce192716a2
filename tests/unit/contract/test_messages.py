"""What the messages say, and that others can write and read them by their schemas."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import jsonschema
import pytest
from pydantic import ValidationError

from scripts.schemas import FOLDER
from tests.support.contract.malformed import MODEL, sound
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import (
    CompileRequested,
    JobEnd,
    JobEnded,
    JobState,
    routing_key,
)
from tinymlaas.contract.job.order import MAX_INLINE, Payload
from tinymlaas.contract.wire import MalformedMessage, parse


def schema(name: str) -> jsonschema.Draft202012Validator:
    return jsonschema.Draft202012Validator(
        json.loads((FOLDER / f"event-{name}.schema.json").read_text())
    )


def test_a_request_written_by_hand_is_read_and_fits_its_schema() -> None:
    text = f"""{{
      "specversion": "1.0", "type": "tinymlaas.compile.request.v1",
      "id": "job-7", "source": "https://shop.example/cart",
      "time": "2026-01-02T03:04:05Z", "datacontenttype": "application/json",
      "traceparent": "00-{"a" * 32}-{"b" * 16}-01", "comexampleregion": "eu",
      "data": {{
        "tenant": "acme", "board": "nucleo-l4r5zi", "objective": "flash", "priority": 9,
        "model": {{"digest": "{sha256(MODEL)}", "inline": "YSBtb2RlbA=="}},
        "shapes": {{"x": [1, 2]}}, "deadline": "2026-01-02T04:00:00+01:00",
        "reply": "reply.cart.1"
      }}
    }}"""
    found = parse(text.encode(), CompileRequested)
    assert found.data.model.content() == MODEL
    assert found.data.deadline == datetime(2026, 1, 2, 3, tzinfo=UTC)
    assert found.data.shapes == {"x": (1, 2)}
    schema("compile").validate(json.loads(text))
    schema("compile").validate(json.loads(found.to_json()))


def test_message_round_trips_through_encoding() -> None:
    sent = sound(shapes={"x": (1, 2)}, options={"align": "4"}, priority=0)
    assert parse(sent.to_json(), CompileRequested) == sent


@pytest.mark.parametrize(
    ("size", "inline"), [(1, True), (MAX_INLINE, True), (MAX_INLINE + 1, False)]
)
def test_only_small_files_are_inlined_in_messages(size: int, inline: bool) -> None:
    payload = Payload.of(b"m" * size, "acme")
    assert (payload.inline is not None) is inline
    if not inline:
        assert payload.reference == f"tenants/acme/blobs/{payload.digest}"
    assert len(sound(model=payload).to_json()) < 70_000


def test_payload_sent_by_reference_has_no_inline_data() -> None:
    order = sound(calibration={"samples": Payload.of(b"s", "acme")}).data.by_reference()
    assert [p.inline for p in order.payloads()] == [None, None]
    assert order.model.reference == f"tenants/acme/blobs/{sha256(MODEL)}"
    again = sound().model_copy(update={"data": order})
    assert parse(again.to_json(), CompileRequested) == again


def test_only_queued_planning_and_compiling_are_non_final_states() -> None:
    unfinished = {state for state in JobState if not state.final}
    assert unfinished == {JobState.QUEUED, JobState.PLANNING, JobState.COMPILING}


def test_a_result_fits_its_schema() -> None:
    end = JobEnd(tenant="acme", job_id="job-1", state=JobState.REJECTED, reasons=("no",))
    event = JobEnded(id="e", source="tinymlaas/scheduler", data=end)
    schema("job-ended").validate(json.loads(event.to_json()))
    assert routing_key("acme", "job-1", end.state) == "acme.job-1.rejected"


def test_message_data_rejects_unknown_fields() -> None:
    with pytest.raises(ValidationError):
        sound(surprise=1)


@pytest.mark.parametrize(
    "envelope",
    [
        {"datacontenttype": None},
        {"datacontenttype": "application/json; charset=UTF-8"},
        {"datacontenttype": "application/vnd.acme.order+json"},
        {"traceparent": "not one"},
        {"traceparent": 7, "tracestate": "x" * 2000},
        {"tracestate": "a=ü"},
    ],
)
def test_envelope_written_by_third_party_libraries_is_accepted(
    envelope: dict[str, object],
) -> None:
    """CloudEvents 1.0.2, 3.1.2 `datacontenttype`; Trace Context, 3.2 "If parsing fails"."""
    sent = json.loads(sound().to_json()) | envelope
    read = parse(json.dumps(sent).encode(), CompileRequested)
    assert (read.datacontenttype, read.traceparent) == ("application/json", None)
    assert read.tracestate is None


def test_newer_traceparent_version_is_reduced_to_known_fields() -> None:
    """https://www.w3.org/TR/trace-context-1/#versioning-of-traceparent"""
    ids = f"{'a' * 32}-{'b' * 16}-01"
    for given, taken in (
        (f"00-{ids}", f"00-{ids}"),
        (f"01-{ids}-new", f"00-{ids}"),
        (f"ff-{ids}", None),
    ):
        sent = json.loads(sound().to_json()) | {"traceparent": given}
        assert parse(json.dumps(sent).encode(), CompileRequested).traceparent == taken


def test_integer_fields_accept_whole_floats() -> None:
    sent = json.loads(sound().to_json())
    sent["data"] |= {"priority": 4.0, "shapes": {"x": [1.0, 8]}}
    order = parse(json.dumps(sent).encode(), CompileRequested).data
    assert (order.priority, order.shapes) == (4, {"x": (1, 8)})
    sent["data"]["priority"] = 4.5
    with pytest.raises(MalformedMessage, match="priority"):
        parse(json.dumps(sent).encode(), CompileRequested)
