"""schemathesis sends a real farm what the OpenAPI document allows, and what it does not."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.farm import farm
from tests.support.receiver import receiving
from tests.support.stub_compiler import install, model
from tinymlaas import HttpClient

TOKEN = "the-token-of-tenant-default"
# The phase "coverage" sends thousands of requests: each limit of each field of the document.
SEARCH = os.environ.get("SCHEMATHESIS_SEARCH", "--phases fuzzing --max-examples 10")
CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,"
    "response_headers_conformance,response_schema_conformance"
)


@pytest.mark.slow
def test_no_5xx_and_no_answer_outside_the_schema(tmp_path: Path) -> None:
    stub, tokens = install(tmp_path / "stub"), f"default={TOKEN}"
    # Webhooks may reach only this test's server, so no address that is made up is ever called.
    with (
        receiving() as server,
        farm(
            tmp_path / "f",
            ["stub"],
            compilers=[stub.folder],
            TINYMLAAS_API_TOKENS=tokens,
            TINYMLAAS_WEBHOOK_HOSTS=server.url,
        ) as own,
    ):
        url = own.schedulers[0].url
        job = HttpClient(url, TOKEN).submit(model(), "host", job_id="known", compiler="stub")
        assert job.result().status == "done"
        done = subprocess.run(
            [
                *(Path(sys.executable).with_name("schemathesis"), "run", f"{url}/v1/openapi.json"),
                *("--header", f"Authorization: Bearer {TOKEN}", "--checks", CHECKS),
                *(*SEARCH.split(), "--seed", "1"),
                *("--suppress-health-check", "all", "--request-timeout", "120", "--no-color"),
            ],
            cwd=tmp_path,
            env={
                "PATH": os.environ["PATH"],
                "RECEIVER": server.url,
                "SCHEMATHESIS_HOOKS": str(Path(__file__).with_name("schemathesis_hooks.py")),
            },
            capture_output=True,
            text=True,
            check=False,
        )
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert (tmp_path / "webhook-made").exists()
