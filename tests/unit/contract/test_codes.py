"""A message keeps its code on every way that it takes."""

from __future__ import annotations

import ast
import copy
import json
import pickle
import string
import subprocess
import sys
from typing import Any

import pytest
import yaml

from tests.support.project.project import ROOT
from tinymlaas import code_of
from tinymlaas.contract.coded_model import CodedModel
from tinymlaas.contract.codes import GENERAL_CODES, Code, fields_of
from tinymlaas.contract.errors import Rejection, TooBigToAddress, UsageError
from tinymlaas.contract.front_ends.feature_reports import FeatureCheck
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.levels import level_of
from tinymlaas.contract.module.compressed_modules import suggest_compressing
from tinymlaas.contract.requests.spelling import HTTP
from tinymlaas.contract.results.compiler_check import CompilerTest
from tinymlaas.contract.results.detection import DetectionReport
from tinymlaas.contract.results.fit import BoardFit
from tinymlaas.contract.results.image_report import ImageReport
from tinymlaas.contract.results.report import CompileResult, VerifyReport
from tinymlaas.contract.wire import MalformedMessage, parse
from tinymlaas.sandbox import decoder, encoder, error_transfer

CLOCK = Code.OTHER_CLOCK(actual_mhz=16.0, profile_mhz=64)
ENTRY = {
    "code": "other-clock",
    "text": "the board ran at 16 MHz; its profile says 64 MHz. To make them agree, give --clock",
    "fields": {"actual_mhz": 16.0, "profile_mhz": 64},
    "level": "warns",
}


def test_json_has_the_sentences_as_before_and_their_codes_beside_them() -> None:
    result = CompileResult(status="done", notes=("without a code", CLOCK))
    written = json.loads(result.model_dump_json())
    assert (written["notes"], written["codes"]) == (["without a code", ENTRY["text"]], [ENTRY])
    read = parse(json.dumps(written).encode(), CompileResult)
    assert [code_of(note) for note in read.notes] == [None, "other-clock"]
    assert (read, fields_of(read.notes[1])) == (result, ENTRY["fields"])
    assert "codes" not in result.model_copy(update={"notes": ("plain",)}).model_dump()


def test_a_code_of_a_later_version_is_kept_and_a_malformed_one_refused() -> None:
    def read(code: str) -> CompileResult:
        written = {"status": "done", "notes": ["x"], "codes": [{"code": code, "text": "x"}]}
        return parse(json.dumps(written).encode(), CompileResult)

    assert code_of(read("later").notes[0]) == "later"
    with pytest.raises(MalformedMessage, match=r"codes\.0\.code"):
        read("no code")


@pytest.mark.parametrize(
    ("entry", "level"),
    [
        ({"code": "weak-check"}, "warns"),
        ({"code": "usage-error"}, "stops"),
        ({"code": "later", "level": "stops"}, "stops"),
        ({"code": "later"}, "informs"),
    ],
)
def test_another_versions_message_gets_its_codes_level_or_else_keeps_its_own(
    entry: dict[str, str], level: str
) -> None:
    written = {"status": "done", "notes": ["x"], "codes": [{"text": "x", **entry}]}
    result = parse(json.dumps(written).encode(), CompileResult)
    assert level_of(result.notes[0]) == level
    assert json.loads(result.model_dump_json())["codes"][0]["level"] == level


def test_an_error_of_a_sandbox_job_keeps_the_codes_of_its_reasons() -> None:
    report = json.loads(error_transfer.encode(UsageError("plain", CLOCK)))
    reasons = error_transfer.decode(report).reasons
    assert [code_of(reason) for reason in reasons] == ["usage-error", "other-clock"]
    assert fields_of(reasons[1]) == ENTRY["fields"]
    report["codes"][0]["code"] = "\x1b"
    assert code_of(error_transfer.decode(report).reasons[1]) == "usage-error"


def test_a_message_keeps_its_code_when_copied_or_returned_by_a_sandbox_job() -> None:
    (returned,) = decoder.decode(tuple[str, ...], encoder.encode([CLOCK]))
    for each in (returned, copy.deepcopy(CLOCK), pickle.loads(pickle.dumps(CLOCK))):
        assert {"code": each.code, "text": each, "fields": each.fields} | {
            "level": level_of(each)
        } == ENTRY


@pytest.mark.parametrize("change", [{"code": "\x1b"}, {"text": "\ud800"}, {"fields": {"a": []}}])
def test_a_malformed_message_from_a_sandbox_job_is_refused(change: dict[str, Any]) -> None:
    with pytest.raises(decoder.Malformed):
        decoder.decode(str, encoder.encode(ENTRY | change))


def test_a_reason_without_a_code_gets_that_of_its_error() -> None:
    error = Rejection(*UsageError("a\nb", CLOCK).reasons, *TooBigToAddress("c").reasons, "d")
    codes = ["usage-error", "other-clock", "too-large", "rejection"]
    assert ([code_of(each) for each in error.reasons], error.reasons[0]) == (codes, "a b")


def test_respelt_options_leave_the_code_with_its_sentence() -> None:
    status = JobStatus(job_id="j", tenant="t", status="rejected", notes=(suggest_compressing(),))
    (entry,) = status.model_copy(update={"notes": tuple(map(HTTP, status.notes))}).codes
    assert (entry.code, "add max_loss=1%" in entry.text) == ("try-compressing", True)


def test_every_code_is_used_and_gets_the_fields_of_its_sentence() -> None:
    folders, used = ("tinymlaas", "scheduler", "workers"), set()
    texts = (f.read_text("utf-8") for folder in folders for f in (ROOT / folder).rglob("*.py"))
    for text in (each for each in texts if "contract.codes import" in each):
        for call in (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)):
            owner, _, name = ast.unparse(call.func).partition(".")
            if owner == "Code" and name in Code.__members__:
                shown = {part[1] for part in string.Formatter().parse(Code[name].value)} - {None}
                assert shown <= {keyword.arg for keyword in call.keywords}, name
                used.add(name)
    assert used == Code.__members__.keys()


@pytest.mark.parametrize(
    "kind", [VerifyReport, ImageReport, DetectionReport, FeatureCheck, BoardFit, CompilerTest]
)
def test_the_default_code_of_each_commands_report_is_documented(kind: type[CodedModel]) -> None:
    assert kind.DEFAULT_CODE in GENERAL_CODES


def test_a_report_gives_its_default_code_only_to_sentences_without_one() -> None:
    report = VerifyReport(signer="s", rerun=False, verification=None, remarks=("plain", CLOCK))
    assert json.loads(report.model_dump_json())["codes"] == [
        {"code": "module-note", "text": "plain", "fields": {}, "level": "informs"},
        ENTRY,
    ]


@pytest.mark.parametrize("dumper", ["Dumper", "SafeDumper", "CDumper", "CSafeDumper"])
def test_reasons_and_notes_are_written_as_plain_strings_in_yaml(dumper: str) -> None:
    texts = [*UsageError("yes", "a: b").reasons, Code.NOT_TIMED(why="1.0")]
    written = yaml.dump({"texts": texts}, Dumper=getattr(yaml, dumper))
    assert written == yaml.safe_dump({"texts": ["yes", "a: b", f"{texts[-1]}"]})


@pytest.mark.parametrize("before", ["", "import yaml"])
def test_yaml_knows_messages_whenever_it_is_imported(before: str) -> None:
    code = f"""{before}
from tinymlaas.contract.codes import Message
text = Message("yes")
import yaml
print(yaml.safe_dump([text]))"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["-", "'yes'"]
