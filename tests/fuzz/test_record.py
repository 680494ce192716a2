"""The plugin that keeps seeds stands in for `wire.parse`, with all of its arguments."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

from tinymlaas.contract import wire
from tinymlaas.contract.job.client_messages import JobName


def test_a_message_of_a_later_version_is_parsed_and_kept(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(wire, "parse", wire.parse)  # the import replaces it, and this undoes that
    record = importlib.import_module("tests.fuzz.record")
    monkeypatch.setattr(record, "OUT", tmp_path)
    body = b'{"tenant": "a", "job_id": "1", "later": 1}'
    assert record.parse(body, JobName, refuse_unknown=False) == JobName(tenant="a", job_id="1")
    assert (tmp_path / "JobName.1.json").read_bytes() == body
