"""The table of boards that can run a model."""

from tests.unit.client.reports.rendering import shown
from tinymlaas.client.reports.render.fit import board_fits
from tinymlaas.contract.device import Core
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.fit import BoardFit, FitReport, Verdict


def board(name: str, verdict: Verdict, **more: object) -> BoardFit:
    sizes = {"flash_capacity": 131_072, "ram_capacity": 16_384}
    known = {"flash_bytes": 15_942, "ram_bytes": 10_322, "level": Level.ESTIMATED}
    fixed = {
        "board": name,
        "mcu": "m",
        "core": Core.AVR,
        "verdict": verdict,
        "compiler": "cmsis-nn",
    }
    return BoardFit.model_validate(fixed | sizes | known | more)


def test_fit_table_has_one_line_per_board_and_explains_rejections(monkeypatch) -> None:
    ran = {"level": Level.SIMULATED, "instructions": 1_234_567}
    report = FitReport(
        model="m.onnx",
        boards=(
            board("atmega1284p-xplained", Verdict.FITS, **ran),
            board("small", Verdict.TIGHT, reasons=("needs 9 B flash of 8 B (estimated)",)),
            board("smaller", Verdict.UNLIKELY, reasons=("needs 9 B flash of 4 B (estimated)",)),
            board("none", Verdict.NO, reasons=("a: no", "b: no")),
        ),
    )
    lines = [line.rstrip() for line in shown(monkeypatch, *board_fits(report)).splitlines()]
    (first,) = [line.split() for line in lines if "atmega1284p-xplained" in line]
    numbers = ["15,942", "13%", "10,322", "64%", "1.23", "M"]
    assert first == ["atmega1284p-xplained", "fits", "cmsis-nn", "simulated", *numbers]
    assert "small: tight: needs 9 B flash of 8 B (estimated)" in lines
    assert "smaller: unlikely: needs 9 B flash of 4 B (estimated)" in lines
    assert "none: no: a: no; b: no" in lines
    assert any(
        line.startswith("tight: only linking shows whether the model fits") for line in lines
    )
    float_model = shown(monkeypatch, *board_fits(report, quantisable=True))
    assert "as int8 it may fit more boards" in float_model
    nobody = FitReport(model="m.onnx", boards=(board("none", Verdict.NO),))
    assert "no known board is likely to run m.onnx" in shown(monkeypatch, *board_fits(nobody))


def test_a_measured_time_has_no_cycles(monkeypatch) -> None:
    report = FitReport(model="m.onnx", boards=(board("mine", Verdict.FITS, milliseconds=1.25),))
    assert "mine: 1.25 ms per inference\n" in shown(monkeypatch, *board_fits(report))
