"""Says what an updatable module cannot be combined with."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

WAY_ON = "compile without --updatable"


def find_conflicts(target: CapabilityClass, switches: Switches) -> Iterator[str]:
    """If an updatable module is asked for, yield a message for each option or core in its way."""
    if not switches.updatable:
        return
    if family_of(target.core) is CoreFamily.AVR:
        yield f"an AVR would have to keep replaceable weights in its RAM: {WAY_ON}"
    options = {
        "packing=huffman": switches.packed,
        "weights=ram": switches.resident,
        "library=esp-nn": switches.esp_nn,
    }
    for option in filter(options.get, options):
        yield f"a module with {option} cannot take new weights: leave that out, or {WAY_ON}"
