"""A corrected timing model does not keep new weights from a module that is in the field."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from sklearn.ensemble import RandomForestRegressor

import tinymlaas
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.module.module_record import ModuleLimits, TimeLimit
from tinymlaas.contract.module.timing import WORK_PATH
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.image_layers import read_cycle_counts
from tinymlaas.module.record import encode_record, read_record
from tinymlaas.targets import catalog, speed
from tinymlaas.targets.memory_waits import replace_former_timing

FOLDER = Path(__file__).parent / "2026-12"
BOARD = catalog.get("nucleo-l4r5zi")
MODULE = read_archive((FOLDER / "float-m4.zip").read_bytes())


@pytest.fixture(autouse=True)
def _own_store(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path_factory.getbasetemp() / "corrected-times"))


def with_former_time(share: float, board=BOARD, room: float = 1.05) -> Archive:
    """Return the module as if a `share` of its cycles had been modelled, and had met a limit."""
    work = read_cycle_counts(MODULE)
    total = work.total.model_copy(update={"cycles": round(share * work.total.cycles)})
    took = speed.cycles_to_milliseconds(speed.estimate_cycles(total, board), board)
    limit = TimeLimit(milliseconds=took, most_milliseconds=room * took, board=board)
    members = encode_record(read_record(MODULE).model_copy(update={"time_limit": limit}))
    members[WORK_PATH] = work.model_copy(update={"total": total}).model_dump_json().encode()
    return replace(MODULE, members={**MODULE.members, **members})


def with_record(module: Archive, **facts) -> Archive:
    members = encode_record(read_record(module).model_copy(update=facts))
    return replace(module, members={**module.members, **members})


def without_limit(module: Archive) -> Archive:
    """Return the module as compiled without --max-time: it records its time, but no board."""
    limits = ModuleLimits(milliseconds=read_record(module).time_limit.milliseconds)
    return with_record(module, time_limit=None, limits=limits)


def find_judged_ms(module: Archive, model=FOLDER / "float.onnx") -> float:
    with pytest.raises(Rejection, match="breaks --max-time") as refusal:
        make_weights(model, module, Options(max_time="1us"))
    return float(str(refusal.value).partition("would take ")[2].split()[0])


def list_time_notes(module: Archive, **options) -> list:
    notes = make_weights(FOLDER / "float.onnx", module, Options(**options)).notes
    assert not any(map(Code.SLOWER_WEIGHTS.matches, notes))
    return [each for each in notes if Code.TIME_LIMIT_NOW_MISSED.matches(each)]


def test_a_new_time_limit_is_refused_for_a_module_that_records_no_time() -> None:
    module = with_record(with_former_time(1), time_limit=None, limits=None)
    with pytest.raises(Rejection, match="--max-time 1ms cannot be checked"):
        list_time_notes(module, max_time="1ms")


def test_equally_fast_weights_pass_with_a_note_if_the_limit_is_now_missed() -> None:
    (core,) = list_time_notes(with_former_time(0.5))
    (flash,) = list_time_notes(with_former_time(0.5, BOARD.model_copy(update={"timing": None})))
    assert flash.fields["limit_ms"] < core.fields["limit_ms"] < core.fields["took_ms"]
    assert flash.fields["took_ms"] == pytest.approx(core.fields["took_ms"], rel=1e-3)


def test_a_stored_modules_time_gains_the_waits_for_serial_flash() -> None:
    board = catalog.get("ESP32-P4NRW32")
    assert replace_former_timing(board.model_copy(update={"timing": None})) == board


@pytest.mark.parametrize(("mhz", "wait_states"), [(240, 456), (160, 304)])
def test_a_recorded_esp32_c5_gets_the_waits_of_its_own_clock(mhz: int, wait_states: int) -> None:
    """Version 0.5.0 gave it the 304 wait states that a C6 has at 160 MHz."""
    former_fields = {"timing": catalog.get("ESP32-C6").timing, "clock_hz": mhz * 10**6}
    board = catalog.get("ESP32-C5").model_copy(update=former_fields)
    assert replace_former_timing(board).timing.wait_states == wait_states


def test_there_is_no_note_if_the_limit_still_holds() -> None:
    assert list_time_notes(with_former_time(0.5, room=3)) == []


def test_slower_weights_are_refused_if_the_limit_is_now_missed() -> None:
    module = with_former_time(0.5, room=1.2)
    verified = module.manifest.verification
    faster = verified.model_copy(update={"instructions": round(verified.instructions / 1.1)})
    manifest = module.manifest.model_copy(update={"verification": faster})
    with pytest.raises(Rejection, match="was compiled for at most"):
        list_time_notes(replace(module, manifest=manifest))


def test_only_the_modules_own_limit_or_a_looser_one_is_excused() -> None:
    module = with_former_time(0.5, room=1.1)
    took = read_record(module).time_limit.milliseconds
    looser, tighter = (f"{room * took:.6f}ms" for room in (1.15, 1.05))
    assert list_time_notes(module, max_time=looser)
    for each, limit in ((module, tighter), (without_limit(module), looser)):
        with pytest.raises(Rejection, match="breaks --max-time"):
            list_time_notes(each, max_time=limit)


def test_a_module_that_records_no_board_is_judged_with_todays_waits() -> None:
    today = find_judged_ms(with_former_time(1))
    assert find_judged_ms(without_limit(with_former_time(2))) == pytest.approx(today, rel=0.01)
    no_waits = with_former_time(1, BOARD.model_copy(update={"timing": None}))
    assert find_judged_ms(without_limit(no_waits)) == pytest.approx(today, rel=0.05)


def test_the_time_on_an_unknown_board_is_never_scaled_down(monkeypatch) -> None:
    monkeypatch.setattr(catalog, "all_boards", list)
    module = without_limit(with_former_time(2))
    recorded = read_record(module).limits.milliseconds
    assert find_judged_ms(module) == pytest.approx(recorded, rel=0.01)


@pytest.mark.slow
def test_corrected_waits_reach_a_part_numbers_forest_but_not_a_users_timing(tmp_path) -> None:
    """The forest exceeds the cache, but the nodes that one input visits do not."""
    rows = np.random.default_rng(0).normal(size=(200, 9)).astype(np.float32)
    forest = RandomForestRegressor(40, random_state=0).fit(rows[:, 1:], rows[:, 0])

    def compile_for(board: str) -> Archive:
        options = {"compiler": "native", "first": True, "updatable": True, "max_time": "1s"}
        built = tinymlaas.compile(forest, board, tmp_path, **options)
        return read_archive(Path(built.result.module).read_bytes())

    today = read_record(compile_for("RP2040")).time_limit.milliseconds
    profile = catalog.find("RP2040").to_toml().replace("wait_states = 50", "wait_states = 56")
    (tmp_path / "former.toml").write_text(profile.replace("line_bytes = 4", "line_bytes = 8"))
    module = compile_for(str(tmp_path / "former.toml"))
    limit = read_record(module).time_limit
    assert today > 1.1 * limit.milliseconds
    assert find_judged_ms(module, forest) == pytest.approx(today, rel=0.02)

    timing = limit.board.timing.model_copy(update={"wait_states": 57})
    own = limit.board.model_copy(update={"timing": timing})
    module = with_record(module, board=own, time_limit=limit.model_copy(update={"board": own}))
    assert find_judged_ms(module, forest) == pytest.approx(limit.milliseconds, rel=0.02)
