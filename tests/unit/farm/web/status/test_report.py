"""A report of what is no longer stored, of text from outside, and of many classes."""

from __future__ import annotations

import html
import json
import re
import tomllib

import pytest

from tests.support.reports.released_modules import MODULES
from tests.support.web.status.evaluations import EVALUATED, MARKUP
from tests.support.web.status.facts import ARCHIVE, EVIL, order, report
from tests.support.web.status.page_text import Outline, ready
from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports.page import render_report
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.module.archive import read_archive
from tinymlaas.module.source_digest import service_digest
from tinymlaas.storage.accuracies import Accuracy, accuracy_key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog


def test_report_works_without_its_module_and_loads_no_resources() -> None:
    shown = ready().page("/jobs/acme/done-1/report.html")
    assert "no longer in the store" in shown
    assert EVIL not in shown
    assert not Outline(shown).of("script", "link", "img", "iframe")


def test_a_rejection_has_a_report_with_its_reason() -> None:
    result = CompileResult(status=ResultStatus.REJECTED, reasons=("needs <more> RAM",))
    assert b"needs &lt;more&gt; RAM" in render_report(result, order(), MemoryStore())


@pytest.mark.parametrize("case", EVALUATED)
def test_the_evaluation_that_explains_the_result_is_shown_as_text(case: str) -> None:
    result, wanted = EVALUATED[case]
    shown = render_report(result, order(), MemoryStore()).decode()
    section = shown.partition('id="evaluation"')[2].partition("</section>")[0]
    assert wanted in " ".join(html.unescape(re.sub("<[^>]*>", " ", section)).split())
    assert MARKUP not in shown


def test_the_report_holds_the_profile_that_its_command_names() -> None:
    device = catalog.get("STM32G474RE")
    result = CompileResult(status=ResultStatus.REJECTED, reasons=("no",))
    text = render_report(result, order(board=None, device=device), MemoryStore()).decode()
    section = text.partition('id="reproduce"')[2]
    command, file = map(html.unescape, re.findall("<pre>(.*?)</pre>", section, re.DOTALL))
    assert f"--board {device.name}.toml" in command
    assert tomllib.loads(file)["clock_hz"] == device.clock_hz


def test_report_with_many_classes_lists_the_misclassifications() -> None:
    store, module, data = MemoryStore(), sha256(ARCHIVE), Payload.of(b"x", "acme")
    pairs = (*((label, label, 9) for label in range(1000)), (7, 500, 3))
    found = Accuracy(module=module, data=data.digest, samples=9003, accuracy=0.9, confusion=pairs)
    key = accuracy_key(module, data.digest, service_digest(), "tvm")
    store.put_if_absent(key, found.model_dump_json().encode())
    chosen = report("tvm", module_digest=module, accuracy=0.9)
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(chosen,))
    shown = render_report(result, order().model_copy(update={"data": data}), store)
    assert b"7 predicted as 500: 3" in shown
    assert len(shown) < 30_000
    names = (*(f"<kind> {number}, é" for number in range(999)), "no\xa0break")
    named = order().model_copy(update={"data": data, "classes": names})
    text = render_report(result, named, store).decode()
    assert "&lt;kind&gt; 7, é predicted as &lt;kind&gt; 500, é: 3" in text
    section = text.partition('id="reproduce"')[2]
    command, file, *_ = map(html.unescape, re.findall("<pre>(.*?)</pre>", section, re.DOTALL))
    assert "--labels classes.json" in command
    assert tuple(json.loads(file)) == names


def test_the_table_of_layers_says_why_one_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    archive = read_archive((MODULES / "int16-m4.zip").read_bytes())
    profile = profile_of(archive, catalog.get("nucleo-l4r5zi"))
    slow = profile.layers[0].model_copy(update={"why_slow": "no vector kernel: it has a batch"})
    profile = profile.model_copy(update={"layers": (slow, *profile.layers[1:])})
    monkeypatch.setattr("tinymlaas.client.reports.page.profile_of", lambda *_: profile)
    chosen = report("native", module_digest=sha256(ARCHIVE))
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(chosen,))
    shown = render_report(result, order(), MemoryStore(), archive=archive).decode()
    assert shown.partition('id="layers"')[2].count(slow.why_slow) == 1
