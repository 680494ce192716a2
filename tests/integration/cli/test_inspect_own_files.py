"""`tinymlaas inspect` knows each file that the other commands write."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.stub_compiler import model

pytestmark = pytest.mark.slow
MODULE = "net-mps2-an386.zip"


def run(folder: Path, command: str, status: int = 0) -> str:
    own = {"TINYMLAAS_STORE": f"{folder}/store", "TINYMLAAS_KEYS": f"{folder}/keys"}
    done = subprocess.run(
        [sys.executable, "-m", "tinymlaas", *command.split()],
        cwd=folder,
        env=os.environ | own,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status, done.stderr
    return done.stderr if status else done.stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("own")
    (made / "net.onnx").write_bytes(model(4))
    run(made, "compile net.onnx --board mps2-an386 --first --report net.html --export arduino")
    run(made, f"image {MODULE} --version 7 -o net.tmi")
    run(made, f"bundle {MODULE}")
    run(made, f"evidence {MODULE}")
    run(made, f"export {MODULE} --as cmake")
    run(made, "agent agent")
    return made


@pytest.mark.parametrize("name", [MODULE, "net.tmi"])
def test_modules_and_images_are_described(folder: Path, name: str) -> None:
    assert "4 float32" in run(folder, f"inspect {name}")
    found = json.loads(run(folder, f"inspect {name} --json"))
    assert (found["name"], len(found["inputs"]), found.get("version", 7)) == ("net", 1, 7)


@pytest.mark.parametrize(
    ("pattern", "words"),
    [
        ("*.html", "a report"),
        ("*arduino*", "an export"),
        ("*cmake", "an export"),
        ("agent", "the device agent"),
        ("*.evidence.zip", "an evidence file"),
        ("*.jsonl", "provenance"),
        ("*.sigstore.json", "cosign"),
        ("keys/*.key", "a private key"),
    ],
)
def test_other_files_are_named(folder: Path, pattern: str, words: str) -> None:
    assert words in run(folder, f"inspect {next(folder.glob(pattern))}", status=2)
