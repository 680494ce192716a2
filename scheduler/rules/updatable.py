"""Limits a job to the candidates whose weights can be replaced, or says why there is none."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.compiler_names import PACKED, RACES, WEIGHTS_BLOCK
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

_OPPOSED = {WEIGHTS_BLOCK: "none", **PACKED, "weights": "ram", "library": "esp-nn"}


def choose_for_updatable(
    order: CompileOrder, chosen: Sequence[CompilerDescription], device: DeviceProfile
) -> tuple[list[CompilerDescription], dict[str, str]]:
    """Return the compilers and the compiler options for an ``--updatable`` job.

    Only one compiler is kept, with only its first set of kernels.

    Raises:
        UsageError: the order asks for something that an updatable module cannot have.
    """
    if order.race.limits.loss is not None:
        raise _conflict("--max-loss, which may give each retrained model a different architecture")
    for name, value in _OPPOSED.items():
        if order.options.get(name) == value:
            raise _conflict(f"--option {name}={value}")
    if family_of(device.core) is CoreFamily.WASM or device.capability_class().custom_core:
        raise _conflict(f"the board {device.name}, for which there are no images of weights")
    own = [each for each in chosen if WEIGHTS_BLOCK in each.options]
    if not own and order.compiler not in RACES:
        raise _conflict(f"--compiler {order.compiler}, whose pool has no option {WEIGHTS_BLOCK}")
    if not own:
        raise UsageError("--updatable needs a pool native of this version: start or upgrade it")
    # The other variants are for TVM's layers.
    variants = (v for v in own[0].conditional_variants or () if "decompose" not in v.options)
    narrowed = {"kernels": own[0].kernels[:1], "conditional_variants": tuple(variants)}
    return [own[0].model_copy(update=narrowed)], {**order.options, WEIGHTS_BLOCK: "on"}


def _conflict(what: str) -> UsageError:
    return UsageError(f"--updatable cannot be combined with {what}: leave out one or the other")
