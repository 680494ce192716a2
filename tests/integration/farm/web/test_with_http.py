"""The HTTP API of a real farm. These tests follow those of the page, which begin with no job."""

from __future__ import annotations

import base64
import io
import json
import zipfile
from pathlib import Path
from typing import Any

import pytest

from tests.integration.farm.web.conftest import API_TOKENS, TOKEN, Place
from tests.support.http_api import Http
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client, HttpClient
from tinymlaas.client.delivery.exporting import export
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.storage import keys


@pytest.fixture
def http(place: Place) -> Http:
    return Http(place.standby, API_TOKENS["acme"])


def form(milliseconds: int = 0, **fields: str) -> dict[str, Any]:
    options = json.dumps({"milliseconds": str(milliseconds)})
    data = {"board": FAST, "compiler": "stub", "options": options} | fields
    return {"files": {"model": ("Wake word.onnx", model())}, "data": data}


def test_a_job_is_sent_followed_and_fetched(http: Http, client: Client, tmp_path: Path) -> None:
    sent = http("POST", "/v1/jobs", 202, **form(1000))
    where, job = sent.headers["Location"], sent.json()["job_id"]
    *before, (name, end) = http.events(f"{where}/events", "JobStatus")
    assert {name for name, _ in before} == {"status"}
    assert (name, end["status"]) == ("end", "done")
    assert list(http.events(f"{where}/events", "JobStatus")) == [("end", end)]
    assert http("GET", where, 200).json() == end == client.status(job).model_dump(mode="json")
    assert job in [each["job_id"] for each in http("GET", "/v1/jobs", 200).json()["ended"]]
    report = http("GET", f"{where}/report", 200).text
    assert end["candidates"][end["chosen"]]["module_digest"] in report
    page = Http(http.url, TOKEN).session
    assert f'href="/jobs/acme/{job}/report.html"' in page.get(f"{http.url}/jobs/acme/{job}").text
    assert page.get(f"{http.url}/jobs/acme/{job}/report.html").text == report
    fetched = client.fetch(job, tmp_path)
    for part, path in {"module": fetched.module, "provenance": fetched.provenance}.items():
        answer = http("GET", f"{where}/{part}", 200)
        assert answer.content == Path(path).read_bytes()
        assert f'"{Path(path).name}"' in answer.headers["Content-Disposition"]


@pytest.mark.parametrize("system", ["CMake", "python"])
def test_http_export_matches_the_command_line_export(
    http: Http, client: Client, tmp_path: Path, system: str
) -> None:
    job = http("POST", "/v1/jobs?wait=100", 200, **form(board="host")).json()["job_id"]
    archive = read_archive(Path(client.fetch(job, tmp_path).module).read_bytes())
    folder = Path(
        export(archive, *find_build_systems([system]), tmp_path, PackageMetadata("2.0.1")).path
    )
    answer = http("GET", f"/v1/jobs/{job}/exports/{system}?version=2.0.1", 200)
    assert f'"{folder.name}.zip"' in answer.headers["Content-Disposition"]
    with zipfile.ZipFile(io.BytesIO(answer.content)) as packed:
        files = {name: packed.read(name) for name in packed.namelist() if name[-1] != "/"}
    written = (path for path in folder.rglob("*") if path.is_file() and path.name != "SHA256SUMS")
    assert files == {path.relative_to(tmp_path).as_posix(): path.read_bytes() for path in written}
    assert "choose from" in http.reason("GET", f"/v1/jobs/{job}/exports/make", 400)
    assert "does not build" in http.reason("GET", f"/v1/jobs/{job}/exports/cmsis-pack", 409)
    (candidate,) = http("GET", f"/v1/jobs/{job}/candidates", 200).json()["candidates"]
    assert candidate["status"] == "verified"
    assert "no log" in http.reason("GET", f"/v1/jobs/{job}/log", 404)
    (compiler,) = http("GET", "/v1/compilers", 200).json()["compilers"]
    assert (compiler["description"]["name"], compiler["workers"]) == ("stub", 1)


def test_job_log_is_visible_only_to_its_tenant(http: Http, place: Place) -> None:
    log, store = "Größe\n".encode(), place.running.store
    end = JobEnd(tenant="acme", job_id="broken", state=JobState.FAILED, log=sha256(log))
    store.put(keys.tenant_log("acme", sha256(log)), log)
    store.put_if_absent(
        keys.job_result("acme", "broken"), JobEnded(id="1", source="test", data=end).to_json()
    )
    assert (
        http("GET", "/v1/jobs/broken/log", 200).text
        == HttpClient(http.url, API_TOKENS["acme"]).log("broken")
        == "Größe\n"
    )
    Http(place.standby, API_TOKENS["lab"])("GET", "/v1/jobs/broken/log", 404)


def test_job_id_stays_bound_to_its_first_order(http: Http) -> None:
    file = {"content": base64.encodebytes(model()).decode()}
    order = {"model": file, "board": FAST, "compiler": "stub", "job_id": "once"}
    end = http("POST", "/v1/jobs?wait=100", 200, json=order).json()
    assert end["status"] == "done"
    assert http("POST", "/v1/jobs?wait=100", 200, json=order).json() == end
    for path in ("/v1/jobs", "/v1/jobs?wait=100"):
        assert "different request" in http.reason("POST", path, 409, json=order | {"name": "other"})
    assert http("GET", "/v1/jobs/once?wait=1", 200).json() == end


def test_only_its_tenant_sees_and_cancels_a_job(http: Http, place: Place) -> None:
    where = http("POST", "/v1/jobs?wait=0.1", 202, **form(60_000)).headers["Location"]
    other = Http(place.standby, API_TOKENS["lab"])
    assert other("GET", "/v1/jobs", 200).json() == {"tenant": "lab", "jobs": [], "ended": []}
    other("DELETE", where, 404)
    Http(place.active, TOKEN)("DELETE", where, 401)
    assert "no module yet" in http.reason("GET", f"{where}/module", 409)
    assert http("DELETE", where, 200).json()["status"] == "cancelled"
    other("GET", f"{where}/module", 404)


def test_rejected_order_becomes_a_job_with_reasons(http: Http) -> None:
    end = http(
        "POST", "/v1/jobs?wait=100", 200, **form(board=FAST.upper(), compiler="no-such")
    ).json()
    assert end["status"] == "rejected"
    assert "no-such" in end["reasons"][0]
    large = form() | {"files": {"model": ("m.onnx", b"no model" * 400_000)}}
    end = http("POST", "/v1/jobs?wait=100", 200, **large).json()
    assert end["status"] == "rejected"
    assert "ONNX" in end["reasons"][0], "a worker has got the file, with its digest"
    assert "board" in http.reason("POST", "/v1/jobs", 400, files=form()["files"])


def test_device_and_its_key_are_private_to_their_tenant(http: Http, place: Place) -> None:
    added = http("POST", "/v1/devices", 200, json={"names": ["hall/7"]}).json()
    key, where = added["devices"]["hall/7"]["key"], "/v1/devices/hall%2F7"
    again = http("POST", "/v1/devices", 200, json={"names": ["hall/7", "hall/8"]})
    assert [len(each["key"]) for each in again.json()["devices"].values()] == [0, 32]
    http("DELETE", "/v1/devices/hall%2F8", 200)
    page = Http(http.url, TOKEN).session.get(f"{http.url}/fleets/acme").text
    for text in (page, again.text, http("GET", where, 200).text):
        assert "hall/7" in text
        assert key not in text
    Http(place.standby, API_TOKENS["lab"])("DELETE", where, 404)
    http("DELETE", where, 200)
    http("GET", where, 404)
