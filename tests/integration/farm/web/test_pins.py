"""Pins on a real farm, over HTTP and with the store's credentials."""

from __future__ import annotations

import pytest

from tests.integration.client.amqp.farms import submit
from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.support.http_api import Http
from tinymlaas import Client, HttpClient, UnknownJob, UsageError
from tinymlaas.client.jobs.module_download import module_digest


def test_tenant_pins_its_own_modules_only(place: Place, client: Client) -> None:
    job = submit(client, "pinned").result(120)
    digest = module_digest(job)
    own, other = (HttpClient(place.standby, API_TOKENS[name]).pins for name in ("acme", "lab"))
    by_job, by_digest = own.add(job.job_id, "<b>2.1</b>"), client.pins.add(digest.upper())
    assert (by_job.digest, by_job.job_id, by_job.note) == (digest, job.job_id, "<b>2.1</b>")
    assert (by_digest.digest, by_digest.job_id) == (digest, None)
    assert set(own.list().pins) == set(client.pins.list().pins) == {by_job, by_digest}
    for target in (job.job_id, digest):
        with pytest.raises(UnknownJob):
            other.add(target)
        with pytest.raises(UsageError, match="no pin"):
            other.remove(target)
    assert other.list().pins == ()
    http = Http(place.active, API_TOKENS["acme"])
    assert "note" in http.reason(
        "POST", "/v1/pins", 400, json={"target": digest, "note": "n" * 201}
    )
    assert len(http("DELETE", f"/v1/pins/{digest[:8]}", 200).json()["pins"]) == 2
    assert http("GET", "/v1/pins", 200).json() == {"pins": []}
