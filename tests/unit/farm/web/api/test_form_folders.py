"""A form's repeated field reaches the job as one ZIP file."""

from __future__ import annotations

import io
import zipfile
from unittest.mock import Mock

import pytest

from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, served
from tinymlaas.contract.client_errors import NoScheduler
from tinymlaas.farm.web.api import form_folders
from tinymlaas.models.zip_formats import is_zipped_folder


@pytest.fixture(scope="module")
def client() -> Mock:
    return Mock(submit=Mock(side_effect=NoScheduler("nobody")))


@pytest.fixture(scope="module")
def http(client: Mock) -> Http:
    return Http(served(client), ACME)


def test_files_of_two_fields_may_alternate(http: Http, client: Mock) -> None:
    logs = {f"logs/<b>Tür/{n}.csv": bytes([n]) for n in range(60)}
    parts = [("data", each) for each in logs.items()]
    parts.insert(0, ("model", ("a.data", b"weights")))
    parts.insert(9, ("model", ("net.onnx", b"graph")))
    http("POST", "/v1/jobs", 503, files=parts)
    found = {}
    for field in ("model", "data"):
        file = client.submit.call_args.kwargs[field]
        with zipfile.ZipFile(io.BytesIO(file.data)) as archive:
            found[file.name] = {name: archive.read(name) for name in archive.namelist()}
    assert found == {"logs.zip": logs, "net.zip": {"a.data": b"weights", "net.onnx": b"graph"}}


@pytest.mark.parametrize(
    ("names", "reason"),
    [("aba", "path of its own"), (["a", "b" * 513], "512 characters"), ("abcd", "as a ZIP file")],
)
def test_repeated_long_or_too_many_paths_are_refused(names, reason, http, monkeypatch) -> None:
    monkeypatch.setattr(form_folders, "MAX_FOLDER_FILES", 3)
    parts = [("model", (name, b"x")) for name in names]
    assert reason in http.reason("POST", "/v1/jobs", 400, files=parts)


def test_loose_arrays_become_a_folder_and_not_an_npz_file(http: Http, client: Mock) -> None:
    http("POST", "/v1/jobs", 503, files=[("model", (x, b"x")) for x in ("walk.npy", "run.npy")])
    file = client.submit.call_args.kwargs["model"]
    assert is_zipped_folder(file.data, file.name)


@pytest.mark.parametrize(
    ("field", "reason"), [({"stream": "8"}, "send training="), ({"max_loss": "1%"}, "not apply")]
)
def test_a_training_refuses_options_of_a_given_model(field, reason, http: Http) -> None:
    form = {"data": field | {"training": "{}"}, "files": {"model": ("a.csv", b"1")}}
    assert reason in http.reason("POST", "/v1/jobs", 400, **form)
