"""AsyncAPI's own parser takes asyncapi.yaml without an error or a warning."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tinymlaas.system import files

pytestmark = pytest.mark.slow

VERSION = "3.6.6"
INSTALLED = ROOT / ".cache" / f"asyncapi-parser-{VERSION}"


def parsed(path: Path) -> dict:
    if not shutil.which("npm"):
        pytest.skip("no npm: scripts/cluster-tools.sh")
    INSTALLED.mkdir(parents=True, exist_ok=True)
    with files.lock_folder(INSTALLED):  # tests run in parallel, and npm does not lock its folder
        if not (INSTALLED / "node_modules" / ".package-lock.json").exists():
            options = ("--prefix", INSTALLED, "--ignore-scripts", "--no-audit", "--no-fund")
            subprocess.run(["npm", "install", *options, f"@asyncapi/parser@{VERSION}"], check=True)
    environment = {**os.environ, "NODE_PATH": str(INSTALLED / "node_modules")}
    command = ["node", Path(__file__).with_name("parse.cjs"), path]
    return json.loads(subprocess.check_output(command, env=environment, timeout=600))


def test_asyncapi_parser_accepts_the_spec_with_servers_and_replies() -> None:
    assert parsed(ROOT / "asyncapi.yaml") == {
        "findings": [],
        "servers": ["broker", "broker-tls"],
        "replies": {
            "takeRequest": ["job-state", "job-ended"],
            "takeQuestion": ["job-state", "queue-state"],
        },
    }


def test_asyncapi_parser_detects_a_broken_spec(tmp_path: Path) -> None:
    text = (
        (ROOT / "asyncapi.yaml").read_text().replace("$ref: tinymlaas", f"$ref: {ROOT}/tinymlaas")
    )
    (tmp_path / "asyncapi.yaml").write_text(text.replace("job: {description:", "job: {about:"))
    assert "about" in str(parsed(tmp_path / "asyncapi.yaml")["findings"])
