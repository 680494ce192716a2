"""Defines the result of testing a compiler against the plugin interface."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model
from tinymlaas.contract.coded_model import CodedModel, Sentences


class Mark(StrEnum):
    """The outcome of a plugin conformance test. note: passed, with a remark. skipped: declined."""

    PASSED = "passed"
    NOTE = "note"
    SKIPPED = "skipped"
    FAILED = "failed"


class CompilerTest(CodedModel):
    """The result of one conformance test of a compiler plugin.

    For a failed test, `log` has the first and last lines that the tools printed.
    """

    DEFAULT_CODE = "plugin-note"

    name: str
    mark: Mark
    reasons: Sentences = ()
    log: tuple[str, ...] = ()


class CompilerCheck(Model):
    """The output of `tinymlaas compilers check --json`: a plugin's conformance results."""

    compiler: str
    tests: tuple[CompilerTest, ...]
