"""A client that @hey-api/openapi-ts makes of the OpenAPI document sends a large model."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import onnx
import pytest

from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.support.http_api import Http
from tests.support.stub_compiler import FAST, model
from tinymlaas.contract.digest import sha256

PROGRAM = """
import { readFileSync } from 'node:fs';
import { submitJob } from './client';

const [baseUrl, auth, board] = process.argv.slice(2);
const model = { filename: 'large.onnx', content: readFileSync('large.onnx', 'base64') };
const body = { model, board, compiler: 'stub', job_id: 'generated' };
submitJob({ baseUrl, auth, body, query: { wait: 300 } })
  .then(({ data, error }) => console.log(JSON.stringify(data ?? error)));
"""


@pytest.mark.slow
def test_generated_client_uploads_a_model_of_60_mb(place: Place, tmp_path: Path) -> None:
    if not shutil.which("npm"):
        pytest.skip("no npm: scripts/cluster-tools.sh")

    def run(*command: str) -> str:
        ran = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=600
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    http, large = Http(place.standby, API_TOKENS["lab"]), onnx.load_model_from_string(model())
    large.doc_string = os.urandom(30_000_000).hex()
    data = large.SerializeToString()
    (tmp_path / "large.onnx").write_bytes(data)
    (tmp_path / "openapi.json").write_text(json.dumps(http.document))
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "main.ts").write_text(PROGRAM)
    packages = ("@hey-api/openapi-ts@0.95", "typescript@5", "@types/node@20")
    run("npm", "install", "--ignore-scripts", "--no-audit", *packages)
    # Not through npx, which would fetch a stranger's package if a program were missing.
    generator, tsc = (f"node_modules/.bin/{name}" for name in ("openapi-ts", "tsc"))
    run(generator, "-i", "./openapi.json", "-o", "client")
    run(tsc, "--strict", "--skipLibCheck", "--target", "es2022", "-m", "node16", "main.ts")
    status = json.loads(run("node", "main.js", http.url, API_TOKENS["lab"], FAST))
    assert status.get("status") == "done", status
    assert http("GET", "/v1/jobs/generated/order", 200).json()["model"]["digest"] == sha256(data)
