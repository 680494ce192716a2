"""Limits a job to the candidates whose weights can be replaced, or says why there is none."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.compiler_names import RACES, WEIGHTS_BLOCK, has_weights_block
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.requests.combinations import describe_not_updatable, find_refusal
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of


def wants_updatable(order: CompileOrder) -> bool:
    """Return whether an order asks for replaceable weights, by its flag or a compiler's option."""
    return bool(order.build_options().get("updatable")) or has_weights_block(order.options)


def choose_for_updatable(
    order: CompileOrder, compilers: Sequence[CompilerDescription], device: DeviceProfile
) -> tuple[list[CompilerDescription], dict[str, str]]:
    """Return the compilers and the compiler options for an ``--updatable`` job.

    Only one compiler is kept, with only its first set of kernels.

    Raises:
        UsageError: the order asks for something that an updatable module cannot have.
    """
    # The compiler's own option for a block of weights may have asked for it.
    if refusal := find_refusal(order.given_options() | {"updatable"}, "scheduler"):
        raise UsageError(refusal)
    if family_of(device.core) is CoreFamily.WASM or device.capability_class().custom_core:
        raise _conflict(f"the board {device.name}, for which there are no images of weights")
    capable_compilers = [compiler for compiler in compilers if WEIGHTS_BLOCK in compiler.options]
    # `RACES` are the choices `auto` and `all`; any other choice names a compiler.
    if not capable_compilers and order.compiler not in RACES:
        raise _conflict(f"--compiler {order.compiler}, whose pool has no option {WEIGHTS_BLOCK}")
    if not capable_compilers:
        raise UsageError(
            "--updatable needs a pool native of this version, but the farm has no such worker. "
            "Ask the farm's operator to start or upgrade it, or leave --updatable out"
        )
    # The other variants are for TVM's layers.
    variants = (
        v for v in capable_compilers[0].conditional_variants or () if "decompose" not in v.options
    )
    narrowed = {
        "kernels": capable_compilers[0].kernels[:1],
        "conditional_variants": tuple(variants),
    }
    return [capable_compilers[0].model_copy(update=narrowed)], {
        **order.options,
        WEIGHTS_BLOCK: "on",
    }


def _conflict(conflicting_choice: str) -> UsageError:
    return UsageError(describe_not_updatable(conflicting_choice))
