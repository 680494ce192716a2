"""What to do where a model is too large: only where it is, and with numbers that are right."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.large_results import LARGE, ended
from tests.support.cli.models import small_onnx, write
from tests.support.models.tflite.unusual_files import signed
from tinymlaas.contract.module.compressed_modules import suggest_compressing
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.reports import hints as compile_hints
from tinymlaas.targets import profile_files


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
        (ended("rejected", {"estimated_flash_bytes": 9}), "may fit as int8"),
    ],
)
def test_reason_code_selects_the_next_step_hint(
    result: CompileResult, step: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compile_hints, "has_job_runner", lambda: False)  # where no model is read
    told = [*compile_hints.next_steps(result, Path("m"), Options(), "host")]
    assert [step in each for each in told] == [True] * bool(step)
    quantised = Options(calibration=b"")
    assert "int8" not in "".join(compile_hints.next_steps(result, Path("m"), quantised, "host"))


def test_oversized_float_model_gets_two_suggestions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "large.onnx", small_onnx().SerializeToString())
    small = tmp_path / "small.toml"
    text = (profile_files.PROFILES / "nucleo-l4r5zi.toml").read_text()
    small.write_text(text.replace('"640 KiB"', '"8 B"'))
    int8, fit = compile_hints.next_steps(LARGE, model, Options(), "nucleo-l4r5zi")
    assert "B of flash for weights and" in int8
    assert "(estimated): add --int8 --calibration" in int8
    assert fit == f"'tinymlaas fit {model}' lists the boards that have room"
    too_small, _ = compile_hints.next_steps(LARGE, model, Options(), str(small))
    assert too_small.startswith("as int8 it is too large for nucleo-l4r5zi, too")
    (only,) = compile_hints.next_steps(LARGE, model, Options(calibration=b""), "nucleo-l4r5zi")
    assert only.endswith("a quantised model, which 'tinymlaas quantize' writes")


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


def test_the_estimate_is_of_the_signature_that_was_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "two.tflite", signed(train="ADD", infer="MUL"))

    def told(signature: str) -> list[str]:
        steps = compile_hints.next_steps(LARGE, model, Options(signature=signature), "host")
        return [*steps]

    assert len(told("infer")) == 2
    assert told("neither") == []


def test_json_holds_the_hint_for_a_model_whose_path_is_not_utf8(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "caf\udce9.onnx", small_onnx().SerializeToString())
    hints = tuple(compile_hints.next_steps(LARGE, model, Options(), "nucleo-l4r5zi"))
    assert "try-other-boards" in LARGE.model_copy(update={"hints": hints}).model_dump_json()
