"""Defines a candidate to build and its outcome, as scheduler and workers exchange them."""

from __future__ import annotations

from tinymlaas.contract.base import Model, added
from tinymlaas.contract.compiler import CompileTask
from tinymlaas.contract.compiler_names import pools_of
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.model import ModelSummary
from tinymlaas.contract.report import CandidateReport


class Inspection(Model):
    """The result of inspecting a model.

    `source_digest` names the given file, `static_digest` the model with all dynamic dimensions
    fixed; they are equal if it has none. Both are stored as blobs. `notes` tell the user what was
    assumed, and what that costs. `signature` is the requested one. The weights of a `packable`
    model take so few values that a module is smaller if it holds them packed.
    """

    source_digest: Sha256
    static_digest: Sha256
    summary: ModelSummary
    notes: tuple[str, ...] = added(())
    signature: str | None = added(None)
    packable: bool | None = added(None)


class CandidateJob(Model):
    """One candidate to build. `action_digest` is over everything that can change its bytes."""

    action_digest: Sha256
    task: CompileTask
    compiler: str
    source_digest: Sha256
    static_digest: Sha256
    shapes: dict[str, tuple[int, ...]] = {}
    signature: str | None = added(None)
    classes: tuple[str, ...] = added(())


class Outcome(Model):
    """The result of building a candidate, stored under its report's action digest.

    `archive_digest` names the module archive; it is None for a rejected candidate.
    """

    report: CandidateReport
    archive_digest: Sha256 | None = None

    def answers(self, pool: str, action_digest: str) -> bool:
        """Return whether its report matches this pool, this action and its own archive."""
        report = self.report
        same = (report.action_digest, report.module_digest) == (action_digest, self.archive_digest)
        return same and pool in pools_of(report.compiler)
