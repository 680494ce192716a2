"""A build stops as soon as it is certain to miss the board's memory or a limit of the job."""

from __future__ import annotations

from pathlib import Path

import pytest

import tinymlaas
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.codes import Code, code_of
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.targets import catalog
from tinymlaas.targets.profile_text import as_toml

DIGITS = Path(tinymlaas.__file__).parents[1] / "examples" / "digits" / "digits_int8.tflite"
BOARD = "nucleo-l4r5zi"
LIBRARY = "building the library"
SIMULATOR = "running in the simulator"


class Stages(Silent):
    def __init__(self) -> None:
        self.names: set[str] = set()

    def stage(self, who: str, what: str) -> None:
        self.names.add(what)


@pytest.fixture
def compile_digits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that builds one candidate, and returns the result and its stages."""
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))

    def run(board: str = BOARD, **limits: int):
        stages = Stages()
        options = Options(compiler="native/portable", options={"objective": "flash"}, **limits)
        return compile_here(DIGITS, board, tmp_path, options, stages).result, stages.names

    return run


def test_a_module_over_a_limit_is_not_simulated_and_others_are_shared(compile_digits):
    planned, stages = compile_digits(max_flash=100)
    assert [*map(code_of, planned.reasons)] == ["over-limit"]
    assert ("compiling" in stages, LIBRARY in stages) == (True, False)

    # This limit leaves room for the weights, but not for the code.
    limit = planned.candidates[0].estimated_flash_bytes * 3 // 4
    linked, stages = compile_digits(max_flash=limit)
    flash_bytes = linked.candidates[0].flash_bytes
    assert linked.reasons == (f"{flash_bytes:,} bytes of flash, more than the {limit:,} allowed",)
    assert (LIBRARY in stages, SIMULATOR in stages) == (True, False)
    first_advice, second_advice = (
        int(next(filter(Code.RAISE_LIMITS.matches, result.notes)).split("--max-flash ")[1])
        for result in (planned, linked)
    )
    assert flash_bytes == second_advice <= first_advice < 1.5 * flash_bytes
    repeated, stages = compile_digits(max_flash=limit)
    assert (repeated.reasons, "compiling" in stages) == (linked.reasons, False)

    exact, stages = compile_digits(max_flash=flash_bytes)
    assert (exact.candidates[0].flash_bytes, SIMULATOR in stages) == (flash_bytes, True)
    unlimited, stages = compile_digits()
    assert (unlimited.action_digest, "compiling" in stages) == (exact.action_digest, False)


def test_an_arena_that_no_region_holds_is_not_built(compile_digits, tmp_path: Path):
    board = catalog.get(BOARD)
    flash, ram = board.memory[:2]
    small_regions = [
        ram.model_copy(update={"name": f"ram{n}", "origin": ram.origin + 4096 * n, "length": 128})
        for n in range(16)
    ]
    profile = tmp_path / "split.toml"
    changes = {"name": "split", "memory": (flash, *small_regions)}
    profile.write_text(as_toml(board.model_copy(update=changes)))
    result, stages = compile_digits(str(profile))
    (report,) = result.candidates
    assert "RAM of 128 bytes in the largest region" in report.reasons[0]
    assert LIBRARY not in stages


def test_the_progress_rules_out_the_npu_before_the_processor_is_built_for(cli):
    float_model = DIGITS.with_name("digits.onnx")
    refused = cli("compile", float_model, "--board", "corstone-300-u55-128", "--max-flash", "100")
    lines = refused.err.splitlines()
    (ruled_out,) = (line for line in lines if line.startswith("NPU: ruled out: "))
    assert "--calibration" in ruled_out
    assert lines.index(ruled_out) < lines.index("candidates: compiling")
