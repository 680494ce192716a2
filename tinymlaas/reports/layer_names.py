"""Gives the layers of a module's profile the names that they have in the user's own model.

A module knows only the tensors of the file that was compiled, which an exporter or the quantiser
has named.
"""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.results.report import CompileResult

_THROUGH = " to "  # joins the first and the last operator of layers that run as one


def rename_layers(
    profile: ModuleProfile, result: CompileResult, own: Mapping[str, str]
) -> ModuleProfile:
    """Return the `profile` of the winner of `result`, with the user's names where they are known.

    `own` is `Conversion.layer_names`.
    """
    chosen = result.candidates[result.chosen or 0]
    if chosen.compression is not None:  # another network, whose operators have other numbers
        return profile
    names, usual = own, own.get("")
    if chosen.quantised:
        nodes = (result.quantisation.origins if result.quantisation else None) or {}
        names = {operator: own.get(node, usual or node) for operator, node in nodes.items()}

    def rename(layer: LayerProfile) -> LayerProfile:
        found = (names.get(each, usual) for each in layer.operator.split(_THROUGH))
        name = _THROUGH.join(dict.fromkeys(filter(None, found)))
        return layer.model_copy(update={"name": name or layer.name})

    return profile.model_copy(update={"layers": tuple(map(rename, profile.layers))})
