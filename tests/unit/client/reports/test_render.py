"""Names in a model are anything at all: they must be shown as they are."""

import pytest

from tests.support.scheduler.facts import summary_of
from tests.unit.client.reports.rendering import shown
from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.render import reports as render
from tinymlaas.contract.models.model import ModelSummary, OperatorUse
from tinymlaas.contract.module.manifest import Level, RegionUse
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.contract.tensors import DType, TensorSpec


def summary(name: str) -> ModelSummary:
    return summary_of(
        inputs=(TensorSpec(name=name, shape=(1, 2), dtype=DType.FLOAT32),),
        operators=(OperatorUse(name=name, dtype=DType.FLOAT32, indices=(0,)),),
    )


def test_markup_and_emoji_codes_in_names_are_printed_literally(monkeypatch) -> None:
    name = "[/red]:cat:[bold]"
    text = shown(monkeypatch, render.render_model_summary(name, summary(name)))
    assert text.count(name) == 3


def report(name: str, size_level: Level | None, level: Level | None, **more) -> CandidateReport:
    numbers = {} if size_level is None else {"flash_bytes": 5_000, "ram_bytes": 1_000}
    numbers |= {} if level is None else {"instructions": 100, "max_rel_error": 0.0}
    fixed = {"kernels": "", "status": CandidateStatus.VERIFIED}
    known = {"size_level": size_level, "level": level}
    return CandidateReport.model_validate({"compiler": name} | fixed | known | numbers | more)


LINKED = ("c", Level.LINKED, Level.SIMULATED)
RUN = "instructions, error and the stack in RAM"


@pytest.mark.parametrize(
    ("levels", "known"),
    [
        ([LINKED], [f"how known: flash and RAM linked; {RUN} simulated"]),
        (
            [("c", Level.LINKED, Level.MEASURED)],
            [f"how known: flash and RAM linked; {RUN} measured"],
        ),
        ([("c", Level.ESTIMATED, None)], ["how known: flash and RAM estimated"]),
        (
            [LINKED, LINKED, ("d", Level.ESTIMATED, Level.HOST)],
            [f"how known: flash and RAM linked (d: estimated); {RUN} simulated (d: host)"],
        ),
        ([("c", None, None)], []),
    ],
)
def test_every_figure_shows_how_it_was_obtained(levels: list, known: list[str]) -> None:
    reports = tuple(report(*each) for each in levels)
    result = CompileResult(status=ResultStatus.DONE, candidates=reports)
    assert report_text.explanations(result) == known


def test_chosen_candidate_has_both_arrow_and_pareto_star(monkeypatch) -> None:
    reports = (report(*LINKED, pareto=True), report(*LINKED, pareto=True), report(*LINKED))
    result = CompileResult(status=ResultStatus.DONE, chosen=1, candidates=reports)
    text = shown(monkeypatch, render.candidates_table(result))
    rows = [line.split("c ")[0] for line in text.splitlines() if "verified" in line]
    assert [row.strip() for row in rows] == ["*", "➜*", ""]


def test_names_are_not_wrapped_in_80_columns(monkeypatch) -> None:
    large = {"flash_bytes": 1_234_567, "ram_bytes": 123_456, "instructions": 1_234_560_000}
    name = {"compiler": "cmsis-nn", "kernels": "portable", "quantised": True, "accuracy": 1.0}
    options = {"objective": "latency", "specialise": "off"}
    one = report(*LINKED, **large, **name, options=options)
    result = CompileResult(status=ResultStatus.DONE, candidates=(one,))
    text = shown(monkeypatch, render.candidates_table(result))
    for word in ("cmsis-nn/portable", "specialise=off", "1,234,567", "1234.56 M", "100.0%"):
        assert word in text


def test_estimate_error_is_shown(monkeypatch) -> None:
    use = RegionUse.of("flash", 5_000, 10_000)
    said = {"estimated_flash_bytes": 4_500, "estimated_ram_bytes": 1_100, "regions": (use,)}
    result = CompileResult(
        status=ResultStatus.DONE, chosen=0, candidates=(report(*LINKED, **said),)
    )
    text = shown(monkeypatch, render.compile_result(result, "board"))
    assert "estimated before compiling: flash 4,500 B (-10.0%), RAM 1,100 B (+10.0%)" in text


def test_numbers_are_formatted_with_separators_and_millions() -> None:
    assert report_text.number(None) == "–"
    assert report_text.number(0) == "0"
    assert report_text.format_in_millions(999_999) == "999,999"
    assert report_text.format_in_millions(1_000_000) == "1.00 M"


@pytest.mark.parametrize(
    ("known", "text"),
    [
        ({"max_rel_error": 0.0, "bit_exact": True}, "bit-exact"),
        ({"max_rel_error": 1.5e-7, "bit_exact": False}, "1.5e-07"),
        ({"max_rel_error": 0.071}, "7.1%"),
        ({"max_rel_error": None}, "–"),
        ({"max_rel_error": 0.0, "bit_exact": True, "quantisation_error": 0.149}, "14.9%="),
        ({"max_rel_error": 0.01, "bit_exact": False, "quantisation_error": 0.149}, "15.9%"),
        ({"max_rel_error": 0.0, "bit_exact": True, "quantisation_error": None}, "–"),
    ],
)
def test_int8_does_not_look_more_exact_than_the_float_model(known: dict, text: str) -> None:
    one = report(*LINKED, quantised="quantisation_error" in known, **known)
    assert report_text.format_output_error(one) == text
    result = CompileResult(status=ResultStatus.DONE, candidates=(one,))
    told = "\n".join(report_text.explanations(result) + report_text.explain_exact_mark([one]))
    assert ("= equal to the int8 model" in told) == text.endswith("=")
    assert ("error of int8: the difference from the float model" in told) == (
        text in ("14.9%=", "15.9%")
    )


def test_many_reasons_collapse_to_one_line_and_the_winner_is_explained() -> None:
    rejected = {"status": CandidateStatus.REJECTED}
    many = tuple(f"operator {i} is not supported" for i in range(5))
    won = report(*LINKED, won="the least flash (5,000) of 2", machine="mps2-an386", cached=True)
    reports = (
        report("a", None, None, reasons=many[:2], **rejected),
        report("b", None, None, reasons=many, **rejected),
        won,
        report("d", None, None, reasons=("no ONNX",), reason_code="other-format", **rejected),
    )
    result = CompileResult(status=ResultStatus.DONE, candidates=reports, chosen=2)
    assert report_text.explanations(result)[1:] == [
        "a: rejected: operator 0 is not supported; operator 1 is not supported",
        "b: rejected: operator 0 is not supported (and 4 more reasons: --json lists all)",
        "c: chosen: the least flash (5,000) of 2; found in the store; outputs checked on "
        "mps2-an386",
        "d: n/a: no ONNX",
    ]


def test_details_give_every_note_of_the_winner_a_line() -> None:
    won = report(*LINKED, reasons=tuple(f"note {number}" for number in range(5)))
    result = CompileResult(status=ResultStatus.DONE, candidates=(won,), chosen=0)
    assert report_text.explanations(result)[-5:] == [f"c: verified: {x}" for x in won.reasons]
