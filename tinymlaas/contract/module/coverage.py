"""Defines how thoroughly a module was verified.

A module is verified by comparing its outputs with those of a *reference*, a runtime that runs the
model itself. A class *wins* for an input if it is the model's answer.
"""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.compression import Loss
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.contract.module.timing import SampleWork

COVERAGE_PATH = "verify/coverage.json"
VISIBLE_PATH = "verify/visible.json"
MAX_WATCHED_CLASSES = 256
MAX_CLASS_LABEL_CHARS = 32
_MAX_LISTED_OUTPUTS = 3
_MAX_LISTED_CLASSES = 8
_MAX_OUTPUT_NAME_CHARS = 60
_ADVICE_TO_GIVE_SAMPLES = "give real samples with --data FILE; they need no labels"


class SampleCheck(Model):
    """The result of verifying a module on the user's own samples; see `Coverage`.

    Only a module with its own arithmetic has a `loss`.
    `work` is set if the module's time depends on the sample.
    `won` are those of the build's `unseen_classes` that a sample has reached, and perhaps others.
    """

    # The number of the user's samples that were run.
    samples: int = 0
    # Those for which rounding or an overflow decides the outputs.
    inconclusive: int = 0
    # The errors against the reference.
    numerics: Numerics | None = None
    # The outputs that were the same for all samples.
    unvaried: tuple[str, ...] = ()
    # Where the references disagree.
    remarks: tuple[str, ...] = ()
    # The loss of a module that has its own arithmetic.
    loss: Loss | None = omittable(None)
    # Set if the module's time depends on the sample.
    work: SampleWork | None = omittable(None)
    # The classes that a sample has reached; at least those among `unseen_classes`.
    won: tuple[int, ...] = omittable(())
    # As in `Coverage`.
    rms_error: float | None = omittable(None)


class UnseenClass(Model):
    """A class that won for no input: its `number`, and its `name` if it has one."""

    number: int
    name: str = omittable("")


class Coverage(Model):
    """How thoroughly a module was verified: on which inputs, and against which references.

    `inputs` counts the generated inputs, `samples` the user's own. For `inconclusive` of them the
    module differs by more than its tolerance, but rounding moves the reference just as far, or the
    model computes NaN or infinity; a remark then says so.
    `references` ran the model; the module is held to the first, which ran the user's file itself if
    `as_given`. `unvaried` names outputs that were the same for all inputs. `exhaustive` says that
    every leaf of the model's trees and every row of its tables was reached. A check is `weak` if
    a wrong module could well pass it. `remarks` tell where the references disagree.
    `export` says whether the model's graph was compared with the framework that trained it.

    `tensors` counts the intermediate tensors and states that were compared in the module's own
    arena, wholly or in part. `layers_on_host` says that its layers were compared only in a second
    build for the host. `searched` counts the calls of a reference on the host, by which the inputs
    were chosen. `unseen_classes` won for no input; each has its name, if there is one. If the model
    is a `detector`, which has one score, class 1 means that it fires.
    `outputs_only` says that the model has integer and float layers, and the module shows none.
    `rms_error` is the root-mean-square error of the worst output, as a share of its range. It is
    set if the module is only near its reference, for the worse of the inputs and the samples.
    """

    # The number of generated inputs.
    inputs: int
    # Those of them that ran only in a build of the module's sources for the host.
    inputs_on_host: int = omittable(0)
    # The number of the user's samples.
    samples: int = 0
    # Those of both for which rounding or an overflow decides the outputs.
    inconclusive: int = 0
    # The runtimes that ran the model; the module is held to the first.
    references: tuple[str, ...]
    # Whether the first ran the user's file itself.
    as_given: bool = True
    # The outputs that were the same for all inputs.
    unvaried: tuple[str, ...] = ()
    # Whether every leaf of the trees and every row of the tables was reached.
    exhaustive: bool = True
    # Whether a wrong module could well pass the check.
    weak: bool = False
    # Where the references disagree.
    remarks: tuple[str, ...] = ()
    # Whether the graph was compared with the framework that trained it.
    export: ExportCheck | None = omittable(None)
    # The intermediate tensors and states that were compared in the module's arena.
    tensors: int = omittable(0)
    # Whether the layers were compared only in a second build for the host.
    layers_on_host: bool = omittable(False)
    # The calls of a reference on the host, by which the inputs were chosen.
    searched: int = omittable(0)
    # The classes that won for no input.
    unseen_classes: tuple[UnseenClass, ...] = omittable(())
    # Whether the model has one score, so that class 1 means that it fires.
    detector: bool = omittable(False)
    # Whether the model has integer and float layers, and the module shows none.
    outputs_only: bool = omittable(False)
    # The worst output's RMS error, as a share of its range, if the module is only near.
    rms_error: float | None = omittable(None)

    @property
    def inputs_on_target(self) -> int:
        """The number of generated inputs that the module itself ran."""
        return self.inputs - self.inputs_on_host

    def weighed(self) -> Coverage:
        """Return a copy in which `weak` says whether a wrong module could have passed."""
        return self.model_copy(update={"weak": bool(self._weak_coverage_reason())})

    def with_samples(self, check: SampleCheck) -> Coverage:
        """Return a copy of the verification coverage that includes the user's samples."""
        unvaried = (name for name in self.unvaried if name in check.unvaried or not check.samples)
        merged = {
            "samples": check.samples,
            "inconclusive": self.inconclusive + check.inconclusive,
            "rms_error": max(self.rms_error or 0.0, check.rms_error or 0.0) or None,
            "unvaried": tuple(unvaried),
            "unseen_classes": tuple(c for c in self.unseen_classes if c.number not in check.won),
            "remarks": tuple(dict.fromkeys((*self.remarks, *check.remarks))),
        }
        return self.model_copy(update=merged).weighed()

    @property
    def notes(self) -> tuple[str, ...]:
        """Warnings for the user on how weakly the module was verified, and other remarks."""
        weakness = self._weak_coverage_reason()
        advice = "give more varied samples" if self.samples else _ADVICE_TO_GIVE_SAMPLES
        if self.unseen_classes:
            advice = self._describe_unseen_classes()[1]
        weak = Code.WEAK_CHECK(why=weakness, advice=advice)
        return tuple(dict.fromkeys((*([weak] if weakness else []), *self.remarks)))

    def to_member(self) -> bytes:
        """Return this coverage as JSON, for the file `COVERAGE_PATH` in a module's archive."""
        return self.model_dump_json().encode()

    def _describe_unseen_classes(self) -> tuple[str, str]:
        """Return which classes never won, and what the user can give to change that."""
        unseen = self.unseen_classes
        total = self.inputs + self.samples
        inputs = f"{total:,} inputs"
        give = "give {} with --data FILE; they need no labels"
        if self.detector and unseen[0].number:
            return f"the detector never fired on {inputs}", give.format("samples on which it fires")
        if self.detector:
            return f"the detector fired on all {inputs}", give.format(
                "samples on which it is quiet"
            )
        class_labels = [f"{c.number} ({c.name!r})" if c.name else str(c.number) for c in unseen]
        omission_note = f" and {len(unseen) - _MAX_LISTED_CLASSES} more" * (
            len(unseen) > _MAX_LISTED_CLASSES
        )
        noun, pronoun = ("class", "it") if len(unseen) == 1 else ("classes", "them")
        reason = (
            f"{noun} {', '.join(class_labels[:_MAX_LISTED_CLASSES])}{omission_note} "
            f"never won on {inputs}"
        )
        return reason, give.format(f"samples of {pronoun}")

    def _weak_coverage_reason(self) -> str:
        """Return why a wrong module could have passed the check; empty if the check is strong."""
        total = self.inputs + self.samples
        if self.unvaried:
            names = ", ".join(
                repr(name[:_MAX_OUTPUT_NAME_CHARS]) for name in self.unvaried[:_MAX_LISTED_OUTPUTS]
            )
            ellipsis = ", …" if len(self.unvaried) > _MAX_LISTED_OUTPUTS else ""
            same = f"all {total:,} inputs give the same output {names}{ellipsis}"
            return f"{same}: {self._describe_unseen_classes()[0]}" if self.unseen_classes else same
        if self.unseen_classes:
            return self._describe_unseen_classes()[0]
        # More than half of the comparisons were inconclusive.
        if 2 * self.inconclusive > total:
            return (
                f"rounding or an overflow decides the outputs for {self.inconclusive:,} of "
                f"{total:,} inputs"
            )
        if not self.exhaustive and not self.samples:
            return f"{total:,} inputs do not reach all leaves of the trees or rows of the tables"
        return ""
