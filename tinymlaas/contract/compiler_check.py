"""Defines the result of testing a compiler against the plugin interface."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model


class Mark(StrEnum):
    """How a test ended. note: passed, with something to know. skipped: the task was declined."""

    PASSED = "passed"
    NOTE = "note"
    SKIPPED = "skipped"
    FAILED = "failed"


class CompilerTest(Model):
    """One test. For a failed one, `log` has the first and last lines that the tools printed."""

    name: str
    mark: Mark
    reasons: tuple[str, ...] = ()
    log: tuple[str, ...] = ()


class CompilerCheck(Model):
    """What `tinymlaas compilers check --json` prints."""

    compiler: str
    tests: tuple[CompilerTest, ...]
