"""A real compile ends the same way when every message has another wording."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.models import large_onnx, small_onnx, write
from tests.support.cli.runner import Cli, Ran
from tests.support.project.project import ROOT
from tests.support.rewording import MARK


def run_reworded(cli: Cli, *arguments: str | Path) -> Ran:
    command = [sys.executable, "-m", "tests.support.rewording", *map(str, arguments)]
    done = subprocess.run(
        command, cwd=ROOT, env=cli.environment, capture_output=True, text=True, check=False
    )
    return Ran(done.returncode, done.stdout, done.stderr)


def decisions(ran: Ran) -> dict[str, object]:
    result = ran.json
    return {
        "status": (ran.status, result["status"]),
        "chosen": result["chosen"],
        "candidates": [(c["action_digest"], c["status"]) for c in result["candidates"]],
        "codes": [entry["code"] for entry in result["codes"]],
        "lines": [line.partition(":")[0] for line in ran.err.splitlines()],
    }


@pytest.mark.parametrize(
    ("model", "options", "status", "codes"),
    [
        (
            large_onnx,
            ("--compiler", "native"),
            2,
            {"estimated-too-large", "try-compressing", "try-other-boards"},
        ),
        pytest.param(
            lambda: small_onnx(shape=("batch", 16)), (), 0, {"model-note"}, marks=pytest.mark.slow
        ),
        pytest.param(small_onnx, ("--max-flash", "99"), 2, {"over-limit"}, marks=pytest.mark.slow),
    ],
)
def test_status_choice_and_hints_do_not_depend_on_wording(
    cli: Cli,
    caches: Path,
    tmp_path: Path,
    model,
    options: tuple[str, ...],
    status: int,
    codes: set[str],
) -> None:
    file = write(tmp_path, "model.onnx", model().SerializeToString())
    arguments = ("compile", file, "--board", "nucleo-l4r5zi", "--json", *options)
    (home := tmp_path / "other home").mkdir()
    usual = cli(*arguments, "-o", tmp_path / "usual")
    reworded = run_reworded(Cli(home, caches), *arguments, "-o", tmp_path / "reworded")
    assert usual.status == status, usual.err
    assert codes <= {entry["code"] for entry in usual.json["codes"]}
    sentences = [
        each for key in ("reasons", "notes", "hints") for each in reworded.json.get(key, ())
    ]
    assert {sentence[0] for sentence in sentences} == {MARK}
    assert decisions(reworded) == decisions(usual)
