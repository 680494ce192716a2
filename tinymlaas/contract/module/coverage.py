"""Defines how thoroughly a module was verified."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.compression import Loss
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.contract.module.timing import SampleWork

COVERAGE_PATH = "verify/coverage.json"
_LISTED, _MAX_NAME = 3, 60
_STRONGER = "give real samples with --data FILE; they need no labels"


class SampleCheck(Model):
    """The result of verifying a module on the user's own samples; see `Coverage`.

    Only a module with its own arithmetic has a `loss`.
    `work` is set if the module's time depends on the sample.
    """

    samples: int = 0
    inconclusive: int = 0
    numerics: Numerics | None = None
    unvaried: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()
    loss: Loss | None = omittable(None)
    work: SampleWork | None = omittable(None)


class Coverage(Model):
    """How thoroughly a module was verified: on which inputs, and against which references.

    `inputs` counts the generated inputs, `samples` the user's own. For `inconclusive` of them the
    module differs by more than its tolerance, but rounding moves the reference just as far.
    `references` ran the model; the module is held to the first, which ran the user's file itself if
    `as_given`. `unvaried` names outputs that were the same for all inputs. `exhaustive` says that
    every leaf of the model's trees and every row of its tables was reached. A check is `weak` if
    a wrong module could well pass it. `remarks` tell where the references disagree.
    `export` says whether the model's graph was compared with the framework that trained it.
    """

    inputs: int
    samples: int = 0
    inconclusive: int = 0
    references: tuple[str, ...]
    as_given: bool = True
    unvaried: tuple[str, ...] = ()
    exhaustive: bool = True
    weak: bool = False
    remarks: tuple[str, ...] = ()
    export: ExportCheck | None = omittable(None)

    def weighed(self) -> Coverage:
        """Return a copy in which `weak` says whether a wrong module could have passed."""
        return self.model_copy(update={"weak": bool(self._weak_coverage_reason())})

    def with_samples(self, check: SampleCheck) -> Coverage:
        """Return a copy of the verification coverage that includes the user's samples."""
        unvaried = (name for name in self.unvaried if name in check.unvaried or not check.samples)
        both = {
            "samples": check.samples,
            "inconclusive": self.inconclusive + check.inconclusive,
            "unvaried": tuple(unvaried),
            "remarks": tuple(dict.fromkeys((*self.remarks, *check.remarks))),
        }
        return self.model_copy(update=both).weighed()

    @property
    def notes(self) -> tuple[str, ...]:
        """Warnings for the user on how weakly the module was verified, and other remarks."""
        weakness = self._weak_coverage_reason()
        advice = "give more varied samples" if self.samples else _STRONGER
        weak = Code.WEAK_CHECK(why=weakness, advice=advice)
        return (*([weak] if weakness else []), *self.remarks)

    def _weak_coverage_reason(self) -> str:
        total = self.inputs + self.samples
        if self.unvaried:
            names = ", ".join(repr(name[:_MAX_NAME]) for name in self.unvaried[:_LISTED])
            more = ", …" if len(self.unvaried) > _LISTED else ""
            return f"all {total:,} inputs give the same output {names}{more}"
        if 2 * self.inconclusive > total:
            return f"rounding alone changes the outputs of {self.inconclusive} of {total:,} inputs"
        if not self.exhaustive and not self.samples:
            return f"{total:,} inputs do not reach all leaves of the trees or rows of the tables"
        return ""
