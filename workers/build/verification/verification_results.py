"""The results of comparing a module's outputs with the reference's."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tinymlaas.contract.errors import Failure
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.manifest import Layers, Numerics
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.workers.build.verification.undefined_answers import DefinedAnswers


class OutputMismatch(Failure):
    """A module's outputs differ from the reference runtime's by more than the tolerance."""


@dataclass(frozen=True)
class PassedVerification:
    """The result of a module that passed verification.

    `numerics` are its errors against the runtime named `reference`, `golden` the test vectors to
    store in it, and `layers` the per-layer errors, if they were compared.
    """

    reference: str
    numerics: Numerics
    golden: Vectors
    coverage: Coverage
    layers: Layers | None = None


@dataclass(frozen=True)
class ComparisonResult:
    """A module's errors on the samples that passed, excluding the `inconclusive` ones.

    `by_float64` says that some passed only against float64. `remarks` are for the user.
    `layers_on_host` says that the layers were compared in a build for the host, not the target.
    A sample is inconclusive if it differs, but rounding or an undefined answer may explain that.
    """

    numerics: Numerics
    inconclusive: int = 0
    by_float64: bool = False
    remarks: tuple[str, ...] = ()
    layers_on_host: bool = False

    def with_left_out(self, defined: DefinedAnswers) -> ComparisonResult:
        """Return the result with the inputs that were not compared, and the remarks on them."""
        return replace(
            self,
            numerics=with_differences(self.numerics, defined),
            inconclusive=self.inconclusive + defined.left_out,
            remarks=(*self.remarks, *defined.remarks),
        )


def with_differences(numerics: Numerics, defined: DefinedAnswers) -> Numerics:
    """Return `numerics` that are not bit-exact if differing inputs were left out."""
    return numerics.model_copy(update={"bit_exact": False}) if defined.left_out else numerics
