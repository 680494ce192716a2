"""Finds the layer at which a module departs from the reference, and words the error."""

from __future__ import annotations

from tinymlaas.contract.errors import MachineFault, Rejection, TinymlaasError
from tinymlaas.contract.module.manifest import Layers
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.verify.layer_differences import describe_layers
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.workers.build.verification.layer_probe import (
    CannotProbe,
    LayerProbe,
    Outputs,
    can_probe,
)
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.build.verification.verification_results import OutputMismatch
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup


def find_bad_layer(
    setup: VerificationSetup,
    reference: Reference,
    vectors: Vectors,
    outputs: Outputs,
    *,
    failed: bool,
) -> tuple[Layers | None, str]:
    """Find the first layer at which a module departs from the reference, or say why not.

    Returns the comparison of the layers, if there is one, and a sentence for the user.
    A passing module stores that comparison, and the same inputs must always give the same archive.
    So a crash or a time limit is raised, unless the module has `failed` and will not be stored.
    Its verdict does not depend on the comparison, so a passing module with large tensors gets none.
    """
    if setup.compiler is None or not can_probe(setup.compiler):
        return None, ""
    setup.say("comparing layer by layer")
    exact = setup.requires_same_bits(reference)
    probe = LayerProbe(
        setup.job, setup.compiler, setup.files.static, exact, setup.cache, optional=not failed
    )
    try:
        layers = probe.compare_by_layer(vectors, outputs).layers
    except MachineFault:
        raise
    except TinymlaasError as error:
        if not failed and not isinstance(error, Rejection | CannotProbe | CannotSimulate):
            raise
        return None, f"its layers could not be compared: {error}"
    return layers, describe_layers(layers)


def make_mismatch_error(
    setup: VerificationSetup,
    reference: Reference,
    error: float,
    allowed: float,
    failure_count_text: str,
    *findings: str,
) -> OutputMismatch:
    """Return the error for outputs that are off by `error`, a share of their range."""
    return OutputMismatch(
        f"{setup.job.compiler} gives different results from {reference.name}: off by "
        f"{error:.2g} of the range on {setup.machine}{failure_count_text}, "
        f"allowed {allowed:.2g}",
        *filter(None, (*findings, reference.facts.remark)),
    )
