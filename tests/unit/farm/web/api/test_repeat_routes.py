"""No client judges the training of a repeated job, so the farm is told to."""

from __future__ import annotations

import io
from unittest.mock import Mock

import pytest

from tests.support.http_api import Http
from tests.support.scheduler.world import request
from tests.support.web.api.served_api import ACME, served
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.contract.job.training import PACKED_RECORDINGS
from tinymlaas.farm.web.api import repeat_routes
from tinymlaas.farm.web.api.bodies import File


def test_the_farm_judges_a_repeated_training_of_packed_recordings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    earlier = request("acme", "1", training={}).data
    client = Mock(submit=Mock(side_effect=NoScheduler("nobody")))
    client.order_and_candidates.return_value = earlier, ()
    stored = File(filename="logs", content=b"").with_stream(io.BytesIO(PACKED_RECORDINGS))
    monkeypatch.setattr(repeat_routes, "_copy_file", lambda *_: stored)
    fields = {"keep": ["model"], "board": "host", "training": {}}
    Http(served(client), ACME)("POST", "/v1/jobs/1/repeat", 503, json=fields)
    assert client.submit.call_args.kwargs["model"].prepared.farm_judges
