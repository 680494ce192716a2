"""A race leaves out variants that cannot win, and what it says of them is true."""

import re
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from tests.integration.scheduler.services import MLPERF, Laptop
from tests.support.compiler.chain_graphs import Chain
from tests.support.project.project import ROOT
from tests.support.scheduler.variant_races import (
    RaceComparison,
    build_and_compare,
    random_graphs,
)
from tests.support.workers.build.networks import five_layers
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of

LEFT_OUT = re.compile(
    r"(native/[\w =]+) \((?:the same code as ([^)]+)|at least ([\d,]+) cycles|estimated to take)"
)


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
        options = [f"objective={re.search('latency|flash|ram', name)[0]}"]
        options += re.findall(r"\w+=off", name)
        if "winograd" in name:
            options.append("convolution=winograd")
        (alone,) = result(*options).candidates
        assert name_of(alone) == name
        if twin:
            assert numbers(alone) == numbers(built[twin])
        elif not cycles:
            assert alone.cycles > 1.02 * race.candidates[race.chosen].cycles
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


@pytest.mark.slow
@pytest.mark.shared
def test_the_first_build_of_vww_shows_that_all_other_variants_are_slower(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    found = left_out(shared_service(), MLPERF / "vww_int8.tflite", "nucleo-l4r5zi", tmp_path)
    assert found == {"flash", "ram", "latency specialise=off", "winograd latency"}


def test_int16_keeps_fast_convolutions_if_flash_is_too_short_for_the_tables(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    chain = Chain(0, "int16", (1, 12, 12, 8))
    x = chain.swish(chain.convolution(chain.input(4), 16))
    model = tmp_path / "swish.tflite"
    model.write_bytes(chain.finish(chain.curve("TANH", chain.convolution(x, 16))).to_bytes())
    laptop = shared_service()

    def race(options: Options) -> CompileResult:
        return laptop.compile(model, "mps3-an547", options, tmp_path).result

    (fastest,) = race(Options(compiler="native")).candidates  # no other variant is built
    limited = race(Options(compiler="native", max_flash=fastest.flash_bytes - 4096))
    winner = limited.candidates[limited.chosen]
    (smallest,) = (x for x in limited.candidates if name_of(x) == "native/portable flash")
    assert name_of(winner) == "native/portable flash small-kernels=off"
    assert winner.bit_exact
    assert 2 * winner.cycles < smallest.cycles


def races_of(cases: Iterable[tuple[str, bytes, str]], cache: Path) -> list[RaceComparison]:
    return [race for races in build_and_compare(cases, cache) for race in races]


def test_skipping_variants_keeps_the_winner_on_all_boards_with_a_core(cache: Path) -> None:
    """The digits' small kernels are 4% faster on this core, and the generic ones far slower."""
    model = (ROOT / "examples" / "digits" / "digits_int8.tflite").read_bytes()
    races = races_of([("digits", model, "nucleo-h7a3zi-q")], cache)
    assert len(races) > 1
    found = {(race.variants, race.built, race.winner, race.regret) for race in races}
    assert found == {(3, 2, "native/portable flash", 0)}


@pytest.mark.slow
def test_skipping_variants_keeps_the_winner_of_random_graphs(cache: Path) -> None:
    """Generic kernels win on tiny layers (23, 77), and on windows that are mostly padding."""
    races = races_of(random_graphs([23, 77, 1077, 1080, 47, 93]), cache)
    assert [race for race in races if race.winner != race.winner_of_all] == []
    assert any(race.built < race.variants for race in races)
