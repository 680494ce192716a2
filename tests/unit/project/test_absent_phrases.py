"""A test that asserts that a phrase is absent must not become empty when the phrase is reworded."""

from __future__ import annotations

import re

from tests.support.messages import shows
from tests.support.project.project import ROOT, packages, tracked
from tinymlaas.contract.codes import Code

_ABSENT_PHRASE = re.compile(r'assert .*?"((?:[^" \\]+ ){2,}[^" \\]+)" not in ')
_CONTINUED_STRING = re.compile(r'"\n\s*f?"')


def find_unknown_phrases(test: str, product: str) -> list[str]:
    """Return the absent phrases of a test's file that neither the product nor the file has else."""
    phrases = _ABSENT_PHRASE.findall(test)
    return [
        phrase
        for phrase in phrases
        if test.count(phrase) == phrases.count(phrase) and phrase not in product
    ]


def test_every_phrase_that_a_test_rules_out_could_still_occur() -> None:
    sources = [path for path in tracked(*packages(), "examples") if (ROOT / path).is_file()]
    text = "".join((ROOT / path).read_text("utf-8", errors="ignore") for path in sources)
    product = _CONTINUED_STRING.sub("", text)
    unknown = {
        str(path): phrases
        for path in tracked("tests")
        if path.suffix == ".py"
        and (phrases := find_unknown_phrases((ROOT / path).read_text("utf-8"), product))
    }
    assert unknown == {}, "name the message by its code, or also test a case that shows it"


def test_a_reworded_phrase_is_found() -> None:
    phrase = "it is too large"
    test = f'assert "{phrase}" not in printed'
    assert find_unknown_phrases(test, "it needs too much flash") == [phrase]
    assert find_unknown_phrases(test, f"error: {phrase}") == []


def test_a_message_is_found_by_its_code_also_in_wrapped_lines() -> None:
    printed = Code.NO_DEVICE_IMAGE(why="it has no layout").replace(" ", "\n  ")
    assert shows(printed, Code.NO_DEVICE_IMAGE)
    assert not shows(printed, Code.DID_NOT_RACE)
