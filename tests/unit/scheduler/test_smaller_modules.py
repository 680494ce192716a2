"""The variant for the least RAM, and the note that names a much smaller module."""

import pytest

from tests.support.scheduler.candidate_reports import VERIFIED, report
from tinymlaas.contract.module.manifest import RegionUse
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Limits
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.scheduler.rules.race_rules import make_compile_result
from tinymlaas.scheduler.rules.smaller_modules import smaller_module_notes
from tinymlaas.workers.compilers.native.plugin import describe


def notes_for(board_flash, limits=Limits()):  # noqa: B008
    candidates = [
        report(VERIFIED, cycles, flash, 100).model_copy(
            update={
                "cycles": cycles,
                "options": {"objective": name},
                "regions": (RegionUse.model_construct(region="flash", length=board_flash),),
            }
        )
        for name, cycles, flash in (
            ("a", 100, 900),
            ("b", 110, 800),
            ("c", 130, 400),
            ("d", 900, 9),
        )
    ]
    return list(smaller_module_notes(make_compile_result(candidates, Objective.LATENCY), limits))


def test_a_winner_that_fills_the_board_names_the_fastest_much_smaller_module():
    (note,) = notes_for(1000)
    assert note.startswith("the module takes 90% of the board's flash. ")
    assert note.endswith(" c takes 400 B, in 1.30 times the cycles. To get it, add --max-flash 400")


def test_a_smaller_module_is_named_although_it_was_not_run_on_the_samples():
    assert notes_for(1000, Limits(accuracy=0.9)) == notes_for(1000) != []


def test_no_smaller_module_is_named_on_a_roomy_board_or_beyond_the_limits():
    assert notes_for(2000) == notes_for(1000, Limits(instructions=120)) == []


@pytest.mark.parametrize("saves_ram", [False, True])
def test_the_schedule_for_the_least_ram_races_only_if_ram_counts(saves_ram):
    listed = list_candidates([describe()], race=True, saves_ram=saves_ram)
    assert any(each.options["objective"] == "ram" for each in listed) == saves_ram
