"""Gives the layers of a module's profile the names that they have in the user's own model.

A module knows only the tensors of the file that was compiled, which an exporter or the quantiser
has named.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby

from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.frameworks.keras_names import find_layer

_THROUGH = " to "  # joins the first and the last operator of layers that run as one


def rename_layers(
    profile: ModuleProfile, result: CompileResult, own: Mapping[str, str], manifest: ModuleManifest
) -> ModuleProfile:
    """Return the chosen candidate's `profile`, with layers named as in the user's own model.

    `own` maps the converted file's names to the user's. Successive operators of one layer become
    one row. The profile of a compressed model is returned unchanged.
    """
    chosen = result.candidates[result.chosen or 0]
    if chosen.compression is not None:  # another network, whose operators have other numbers
        return profile
    names, usual = own, own.get("")
    nodes = (result.quantisation.origins if result.quantisation else None) or {}
    if chosen.quantised and ((nodes and own) or not chosen.int8_weights):
        names = {operator: own.get(node, usual or node) for operator, node in nodes.items()}

    def rename(layer: LayerProfile) -> LayerProfile:
        found = (names.get(each, usual) for each in layer.operator.split(_THROUGH))
        tensors = _THROUGH.join(filter(None, found)) or layer.name
        of_keras = (find_layer(each, own, outputs) or each for each in tensors.split(_THROUGH))
        return layer.model_copy(update={"name": _THROUGH.join(dict.fromkeys(of_keras))})

    outputs = [each.spec.name for each in manifest.outputs]
    layers = tuple(map(rename, profile.layers))
    if own and usual is None:  # else other layers have the same name
        layers = tuple(_join(list(each)) for _, each in groupby(layers, lambda x: x.name))
    return profile.model_copy(update={"layers": layers})


def _join(parts: Sequence[LayerProfile]) -> LayerProfile:
    """Merge the profiles of one layer's operators: add up cycles and flash, and take peak RAM."""
    if len(parts) == 1:
        return parts[0]
    first, last = parts[0].operator.split(_THROUGH)[0], parts[-1].operator.split(_THROUGH)[-1]
    cycles, macs = sum(each.cycles for each in parts), sum(each.macs for each in parts)
    counts = [each.instructions for each in parts]
    return LayerProfile(
        operator=f"{first}{_THROUGH}{last}",
        name=parts[0].name,
        cycles=cycles,
        instructions=None if None in counts else sum(filter(None, counts)),
        macs=macs,
        macs_per_cycle=round(macs / max(cycles, 1), 3),
        flash_bytes=sum(each.flash_bytes for each in parts),
        ram_bytes=max(each.ram_bytes for each in parts),
        why_slow="; ".join(dict.fromkeys(each.why_slow for each in parts if each.why_slow)),
    )
