"""`auto` picks what is best by a full race in which every candidate was built and run alone."""

from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.integration.scheduler.measuring import (
    VARIANTS,
    Key,
    Measured,
    alone,
    best,
    explained,
    key,
)
from tests.integration.scheduler.services import MLPERF, Laptop
from tests.support.workers.build.networks import five_layers
from tinymlaas.contract.compiler_names import PACKED
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    ResultStatus,
)

BOARD = "nucleo-l4r5zi"
BOARDS = (BOARD, "rpi-pico", "mps3-an547", "esp32-c3-devkitm-1")
_SWITCHES = (
    *("constant-folding", "pad-fusion", "activation-fusion", "special-cases", "dead-channels"),
    *("reshape-removal", "in-place", "placement"),
)
# Without an objective, naming a compiler would race its variants.
LARGE = (*VARIANTS, ("native", {"objective": "latency", "convolution": "winograd"}))
FUSED = ("native", {"objective": "latency", "fma": "on"})  # not the default on a Cortex-M4
# With what `auto` does not try: each pass left out.
EXHAUSTIVE = (
    *LARGE,
    *(("native", {"objective": "latency", name: "off"}) for name in _SWITCHES),
)


def raced(
    racing: Laptop,
    model: Path,
    board: str,
    folder: Path,
    variants: tuple[tuple[str, Mapping[str, str]], ...] = VARIANTS,
) -> None:
    """Race by hand, then let `auto` choose for each objective, and compare."""
    by_hand = alone(racing, model, board, folder, variants)
    for objective in Objective:
        done = racing.compile(model, board, Options(objective=objective), folder).result
        # Weights are packed only where they take few values, and flash counts.
        packed = [("native", c.options) for c in done.candidates if _is_packed(c)]
        tried = (*by_hand, *alone(racing, model, board, folder, packed))
        ran = {key(each.report): each.measured for each in tried if each.measured is not None}
        assert ran, "nothing of this is verified on this board"
        assert done.status is ResultStatus.DONE
        assert done.chosen is not None
        chosen = done.candidates[done.chosen]
        winner = best((ran[each] for each in ran if _races(each, objective)), objective)
        assert ran[key(chosen)].shown() == winner.shown(), f"{objective}: {key(chosen)}"
        assert winner.of(objective) <= 1.02 * best(ran.values(), objective).of(objective)
        told = [c for index, c in enumerate(done.candidates) if index != done.chosen]
        assert not [why for c in told if (why := explained(c, chosen, objective))]
        _agree(done.candidates, ran)
        # Of the compilers that were left out, only the installed ones are named.
        out = {compiler for compiler, *_ in ran} - {c.compiler for c in done.candidates}
        assert all(f"{name} (" in "".join(done.notes) for name in out)
        assert "not installed" not in "".join(done.notes)


def _is_packed(report: CandidateReport) -> bool:
    return PACKED.items() <= report.options.items()


def _races(candidate: Key, objective: Objective) -> bool:
    """Our variant for RAM, and TVM's for flash, race only for that objective.

    Their flags for gcc may win a tie by a few bytes.
    """
    compiler, _, options = candidate
    special = Objective.FLASH if compiler == "tvm" else Objective.RAM
    return objective is special or ("objective", special.value) not in options


def _agree(candidates: tuple[CandidateReport, ...], ran: Mapping[Key, Measured]) -> None:
    """What the race says of a candidate is what it is alone; `simulated` is only what was run."""
    for report in candidates:
        verified = report.status is CandidateStatus.VERIFIED
        assert verified == (key(report) in ran)
        if verified:
            numbers = (report.instructions, report.flash_bytes, report.ram_bytes)
            assert numbers == ran[key(report)].shown()
        else:
            assert report.level is not Level.SIMULATED
            assert report.instructions is None


def test_auto_picks_the_best_of_all_separately_measured_candidates(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    """What the slow tests show of real models and all cores, of a small one on one."""
    model = tmp_path / "five.tflite"
    model.write_bytes(five_layers())
    raced(shared_service(), model, BOARD, tmp_path)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize("board", BOARDS)
@pytest.mark.parametrize("kind", ["int8", "fp32"])
@pytest.mark.parametrize(
    "name", ["kws", "ad", *(pytest.param(n, marks=pytest.mark.exhaustive) for n in ("ic", "vww"))]
)
def test_auto_picks_the_best_candidate_on_every_core(
    tmp_path: Path, shared_service: Callable[..., Laptop], name: str, kind: str, board: str
) -> None:
    variants = (*LARGE, ("emx", {})) if kind == "fp32" else LARGE
    if (kind, board) == ("fp32", BOARD):
        variants += (FUSED,)
    raced(shared_service(), MLPERF / f"{name}_{kind}.tflite", board, tmp_path, variants)


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize(("board", "wins"), [(BOARD, True), ("rpi-pico2", False)])
def test_the_flash_decides_whether_winograd_wins(
    tmp_path: Path, shared_service: Callable[..., Laptop], board: str, wins: bool
) -> None:
    asked = Options(options={"objective": "latency", "specialise": "on"})
    done = shared_service().compile(MLPERF / "ic_int8.tflite", board, asked, tmp_path).result
    fewest = min((c for c in done.candidates if c.instructions), key=lambda c: c.instructions)
    assert (fewest.options["convolution"], fewest.bit_exact) == ("winograd", True)
    assert bool(fewest.won) == wins
    assert fewest.cycles <= 15e6 if wins else "on this board they take longer" in fewest.lost


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize(("name", "board"), [("kws", BOARD), ("ad", "rpi-pico")])
def test_no_option_skipped_by_auto_would_have_been_better(
    tmp_path: Path, shared_service: Callable[..., Laptop], name: str, board: str
) -> None:
    raced(shared_service(), MLPERF / f"{name}_int8.tflite", board, tmp_path, EXHAUSTIVE)
