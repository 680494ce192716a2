"""What to do where a model is too large: only where it is, and with numbers that are right."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.large_results import LARGE, ended
from tests.support.cli.models import small_onnx, write
from tinymlaas.cli.export import keep_exportable_ways
from tinymlaas.client.reports import hints as compile_hints
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.compressed_modules import suggest_compressing
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.targets import catalog, external_memory, profile_files


@pytest.mark.parametrize(
    ("result", "step"),
    [
        (ended("rejected", {"reason_code": "needs-int8"}), "may work as int8"),
        (ended("rejected", {"reason_code": "needs-int8"}, {}), None),
        (ended("rejected", {"reason_code": "other-format"}), None),
        (ended("rejected", {"reason_code": "of-a-later-version"}), None),
        (ended("rejected", {"reasons": ("needs 11 kB RAM of 2 kB",)}), None),
        (ended("failed", {"reason_code": "not-installed"}), "tinymlaas doctor"),
        (ended("failed", {}), None),
        # as versions without codes report them
        (ended("rejected", {"reasons": ("does not read onnx models",)}), "may work as int8"),
        (ended("rejected", {"estimated_flash_bytes": 9}), "lists the boards"),
    ],
)
def test_reason_code_selects_the_next_step_hint(result: CompileResult, step: str | None) -> None:
    hints = [*compile_hints.next_steps(result, Path("m"), Options(), "host")]
    assert [step in hint for hint in hints] == [True] * bool(step)
    quantised = Options(calibration=b"")
    assert "as int8" not in "".join(compile_hints.next_steps(result, Path("m"), quantised, "host"))


def list_commands(board: str, options: Options, *ways: WayToFit) -> list[str]:
    result = LARGE.model_copy(update={"ways": ways})
    hints = compile_hints.next_steps(result, Path("my net.onnx"), options.checked(), board, ())
    return [hint.partition("(estimated): ")[2] for hint in hints if Code.WAY_TO_FIT.matches(hint)]


def make_way(kind: str, **changes: object) -> WayToFit:
    return WayToFit(kind=kind, flash_bytes=9000, ram_bytes=7000, milliseconds=12.3, **changes)


def test_a_way_repeats_the_jobs_options_with_its_own_changes() -> None:
    options = Options(options={"fma": "off"}, clock="80MHz", max_flash="1M")
    commands = list_commands(
        "STM32H743ZI",
        options,
        make_way("two-memories", options={"memories": "two"}),
        make_way("external-memory", board="stm32h743zi+sdram=8M"),
        make_way("other-board", board="nucleo-l4r5zi"),
        make_way("int8", int8=True),
    )
    start = "tinymlaas compile 'my net.onnx' --board"
    limit = "--max-flash 1048576"
    assert commands == [
        f"{start} STM32H743ZI --option fma=off --option memories=two {limit} --clock 80MHz",
        f"{start} STM32H743ZI+sdram=8M --option fma=off {limit} --clock 80MHz",
        f"{start} nucleo-l4r5zi --option fma=off {limit}",
        f"{start} STM32H743ZI --option fma=off --calibration SAMPLES.npz --int8 {limit} "
        "--clock 80MHz",
    ]


def test_a_way_on_another_board_is_not_measured() -> None:
    ways = make_way("two-memories"), make_way("other-board", board="nucleo-l4r5zi")
    commands = list_commands("nucleo-h743zi", Options(measure=True), *ways)
    assert ["--measure" in command for command in commands] == [True, False]


def test_no_board_is_offered_for_which_the_export_cannot_build() -> None:
    ways = [make_way("other-board", board=name) for name in ("arduino-mega", "arduino-zero")]
    result = LARGE.model_copy(update={"ways": tuple(ways)})
    assert keep_exportable_ways(result, find_build_systems(["arduino"])) == result
    assert keep_exportable_ways(result, find_build_systems(["cmsis-pack"])).ways == (ways[1],)


@pytest.mark.parametrize("size", ["8M", "1500000"])
def test_a_way_keeps_the_memory_that_the_user_has_added(size: str) -> None:
    board = f"STM32H750VB+flash={size}"
    assert external_memory.find_additions(catalog.get(board)) == {"flash": size}
    way = make_way("external-memory", board=f"{board.lower()}+sdram=8M")
    (command,) = list_commands(board, Options(), way)
    assert command.endswith(f"--board {board}+sdram=8M")


def test_no_memory_is_added_to_a_profile_in_a_file() -> None:
    board = str(profile_files.PROFILES / "nucleo-h743zi.toml")
    way = make_way("external-memory", board="nucleo-h743zi+sdram=8M")
    assert list_commands(board, Options(), way) == []


@pytest.mark.parametrize(("quantised", "int8"), [(True, " --int8"), (False, "")])
def test_the_command_that_lists_boards_describes_the_same_model(quantised: bool, int8: str) -> None:
    result = ended("rejected", {"reason_code": "too-large", "quantised": quantised})
    options = Options(calibration=b"", features=Path("camera.toml"), signature="infer")
    (hint,) = compile_hints.next_steps(result, Path("m"), options, "nucleo-l4r5zi")
    assert hint.startswith(f"'tinymlaas fit m --signature infer --features camera.toml{int8}'")


@pytest.mark.parametrize(
    ("options", "missing"),
    [
        (Options(), " --calibration SAMPLES.npz --data OTHERS.npz"),
        (Options(calibration=b""), " --data OTHERS.npz"),
        (Options(data=b""), " --calibration SAMPLES.npz"),
        (Options(calibration=b"", data=b""), ""),
    ],
)
def test_the_hint_to_compress_asks_only_for_what_is_missing(options: Options, missing: str) -> None:
    calibration, data = options.calibration is not None, options.data is not None
    hint = suggest_compressing(has_calibration=calibration, has_data=data)
    assert hint == f"compressed it may fit: add --max-loss 1%{missing}"


def test_json_holds_the_hint_for_a_model_whose_path_is_not_utf8(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "caf\udce9.onnx", small_onnx().SerializeToString())
    hints = tuple(compile_hints.next_steps(LARGE, model, Options(), "nucleo-l4r5zi"))
    assert "try-other-boards" in LARGE.model_copy(update={"hints": hints}).model_dump_json()
