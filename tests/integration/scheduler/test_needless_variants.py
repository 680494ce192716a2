"""A race leaves out variants that cannot win, and what it says of them is true."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.scheduler.services import MLPERF, Laptop
from tests.integration.workers.build.networks import five_layers
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of

LEFT_OUT = re.compile(r"(native/[\w =]+) \((?:the same code as ([^)]+)|at least ([\d,]+) cycles)")


def numbers(report: CandidateReport) -> tuple[int | None, ...]:
    return report.flash_bytes, report.ram_bytes, report.cycles


def left_out(racing: Laptop, model: Path, board: str, folder: Path) -> set[str]:
    """Race, then build each variant that was left out by its name; return their names."""

    def result(*options: str) -> CompileResult:
        asked = Options(compiler="native", options=dict(each.split("=") for each in options))
        return racing.compile(model, board, asked, folder).result

    race = result()
    built = {name_of(each): each for each in race.candidates}
    assert len({*map(numbers, built.values())}) == len(built)
    claims = LEFT_OUT.findall(" ".join(race.notes))
    for name, twin, cycles in claims:
        options = ["objective=flash" if "flash" in name else "objective=latency"]
        options += re.findall(r"\w+=off", name)
        if "winograd" in name:
            options.append("convolution=winograd")
        (alone,) = result(*options).candidates
        assert name_of(alone) == name
        if twin:
            assert numbers(alone) == numbers(built[twin])
        else:
            assert (
                alone.cycles >= int(cycles.replace(",", "")) > race.candidates[race.chosen].cycles
            )
    again = result()  # now that the store has them all
    assert [*map(name_of, again.candidates)] == [*built]
    return {name.removeprefix("native/portable ") for name, _, _ in claims}


def test_all_variants_give_the_same_module_on_avr(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    model = tmp_path / "five.tflite"
    model.write_bytes(five_layers())
    found = left_out(shared_service(), model, "arduino-mega2560", tmp_path)
    assert found == {"flash", "latency specialise=off"}


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize(
    ("name", "board"),
    [
        ("kws", "nucleo-l4r5zi"),
        ("ad", "nucleo-h743zi"),
        ("ad", "mps3-an547"),
        ("kws", "ch32v307v-evt-r1"),
    ],
)
def test_generic_kernels_take_at_least_the_cycles_that_are_claimed(
    tmp_path: Path, shared_service: Callable[..., Laptop], name: str, board: str
) -> None:
    found = left_out(shared_service(), MLPERF / f"{name}_int8.tflite", board, tmp_path)
    assert "latency specialise=off" in found
    assert ("winograd latency" in found) == (board == "nucleo-l4r5zi")
