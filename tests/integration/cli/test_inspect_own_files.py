"""`tinymlaas inspect` knows each file that the other commands write."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.stub_compiler import model

pytestmark = pytest.mark.slow
MODULE = "net-mps2-an386.zip"


def run(user: Cli, command: str, status: int = 0) -> str:
    done = user(*command.split(), TINYMLAAS_KEYS=str(user.home / "keys"))
    assert done.status == status, done.err
    return done.err if status else done.out


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    made = Cli(tmp_path_factory.mktemp("own"), caches)
    (made.home / "net.onnx").write_bytes(model(4))
    run(made, "compile net.onnx --board mps2-an386 --first --report net.html --export arduino")
    run(made, f"image {MODULE} --version 7 -o net.tmi")
    run(made, f"bundle {MODULE}")
    run(made, f"evidence {MODULE}")
    run(made, f"export {MODULE} --as cmake")
    run(made, "agent agent")
    return made


@pytest.mark.parametrize("name", [MODULE, "net.tmi"])
def test_modules_and_images_are_described(user: Cli, name: str) -> None:
    assert "4 float32" in run(user, f"inspect {name}")
    found = json.loads(run(user, f"inspect {name} --json"))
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
def test_other_files_are_named(user: Cli, pattern: str, words: str) -> None:
    assert words in run(user, f"inspect {next(user.home.glob(pattern))}", status=2)
