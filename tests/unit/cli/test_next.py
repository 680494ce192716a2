"""What to do where a model is too large: only where it is, and with numbers that are right."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.cli.models import small_onnx, write
from tests.unit.models.tflite.test_signatures import signed
from tinymlaas.cli import next_steps as cli_next
from tinymlaas.contract.options import Options
from tinymlaas.targets import profile_files

LARGE = ("tvm: needs 11 kB RAM of 2,048 bytes (estimated)",)


def test_a_compiler_of_integers_is_given_some(tmp_path: Path) -> None:
    reasons = ("does not read onnx models",)
    (told,) = cli_next.steps(reasons, tmp_path, Options(), "host")
    assert "--int8 --calibration" in told
    assert not [*cli_next.steps(reasons, tmp_path, Options(calibration=b""), "host")]
    assert not [*cli_next.steps((), tmp_path, Options(), "host")]


@pytest.mark.parametrize(
    ("reason", "large"),
    [
        ("needs 11 kB RAM of 2,048 bytes (estimated)", True),
        (
            "tvm: needs 19 kB flash of 16 kB (text 12 kB, rodata 7,592 bytes), 9 bytes too many",
            True,
        ),
        ("needs 900 bytes of RAM; 16-bit pointers reach 65536", True),
        ("needs a TIR For statement, which has no C form", False),
        ("operator 3 (Foo, float32) is not supported", False),
    ],
)
def test_only_what_is_too_large_is(reason: str, large: bool) -> None:
    assert cli_next.too_large(("does not read onnx models", reason)) == large


def test_a_float_model_has_two_ways_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "large.onnx", small_onnx().SerializeToString())
    small = tmp_path / "small.toml"
    text = (profile_files.PROFILES / "nucleo-l4r5zi.toml").read_text()
    small.write_text(text.replace('"640 KiB"', '"8 B"'))
    int8, fit = cli_next.steps(LARGE, model, Options(), "nucleo-l4r5zi")
    assert "B of flash for weights and" in int8
    assert "(estimated): add --int8 --calibration" in int8
    assert fit == f"'tinymlaas fit {model}' lists the boards that have room"
    too_small, _ = cli_next.steps(LARGE, model, Options(), str(small))
    assert too_small.startswith("as int8 it is too large for nucleo-l4r5zi, too")
    (only,) = cli_next.steps(LARGE, model, Options(calibration=b""), "nucleo-l4r5zi")
    assert only == fit


def test_the_estimate_is_of_the_signature_that_was_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = write(tmp_path, "two.tflite", signed(train="ADD", infer="MUL"))

    def told(signature: str) -> list[str]:
        steps = cli_next.steps(LARGE, model, Options(signature=signature), "host")
        return [*steps]

    assert len(told("infer")) == 2
    assert told("neither") == []
