"""Boards whose NPU no module uses say so."""

from __future__ import annotations

import pytest

from tests.support.scheduler.amqp_orders import order_for
from tinymlaas.client.reports.render.catalog import unused_npu_lines
from tinymlaas.contract.results.report import CandidateReport, CompileResult
from tinymlaas.scheduler.rules.missed_candidates import missed_candidate_notes
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.targets import catalog
from tinymlaas.targets.unused_npus import find_unused_npu


def test_list_of_boards_names_each_idle_npu() -> None:
    lines = unused_npu_lines(catalog.all_boards())
    assert "NPU not used: nicla-voice (Syntiant NDP120)" in lines
    assert "NPU not used: nucleo-n657x0-q (Neural-ART accelerator)" in lines
    idle = [b.name for b in catalog.all_boards() if "npu" in b.peripherals and not b.accelerator]
    assert [line.split()[3] for line in lines] == idle


@pytest.mark.parametrize(("mcu", "npu"), [("MCXN947VDF", "eIQ Neutron NPU"), ("MCXN236", None)])
def test_npu_of_a_users_profile_is_known_by_its_chip(mcu: str, npu: str | None) -> None:
    assert find_unused_npu(catalog.get("lpc55s69-evk").model_copy(update={"mcu": mcu})) == npu


@pytest.mark.parametrize(("board", "codes"), [("nicla-voice", ["npu-not-used"]), ("microbit", [])])
def test_result_has_a_note_if_the_npu_is_idle(board: str, codes: list[str]) -> None:
    won = CandidateReport(compiler="cc", kernels="", status="verified")
    plan = Plan(order_for(board), table=[CandidateRow(board=catalog.get(board))])
    result = CompileResult(status="done", chosen=0, candidates=(won,))
    assert [note.code for note in missed_candidate_notes(plan, result)] == codes
