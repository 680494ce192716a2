"""Keeps the names that the user gave to a framework's inputs and outputs, for the module's header.

The tensors themselves keep the exporter's names, by which options, results and programs know them.
The user's names are embedded in the converted model as a *mark*: plain text that a regular
expression finds in the file's bytes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping

from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.class_names import JSON_STRING

METADATA_KEY = "tinymlaas.names"
"""The key of the mark among an ONNX model's metadata."""
_MARK = "tensor names by tinymlaas: "
_PAIR = rb"%b: %b" % (JSON_STRING, JSON_STRING)
_MARKED = re.compile(rb"%b(\{%b(?:, %b)*+\})" % (_MARK.encode(), _PAIR, _PAIR))
# A note lists at most this many tensors, and cuts each name to this length.
_LISTED = 6
_MAX_NAME_CHARS = 40


def pair_names(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Map each tensor's name to the user's name for it, from (tensor, user's name) `pairs`.

    A tensor is left out if the user gave it no name, or several, as by returning it twice.
    """
    names_by_tensor: dict[str, set[str]] = {}
    for tensor, name in pairs:
        names_by_tensor.setdefault(tensor, set()).add(name)
    return {
        tensor: min(names)
        for tensor, names in names_by_tensor.items()
        if len(names) == 1 and min(names)
    }


def encode_names(names: Mapping[str, str]) -> str:
    """Return the text that embeds the user's `names` in a model file; empty if there are none."""
    return _MARK + json.dumps(dict(names)) if names else ""


def read_embedded(data: bytes) -> dict[str, str]:
    """Return the user's names that a model file embeds, keyed by the tensors' own names."""
    mark = _MARKED.search(data)
    return dict(json.loads(mark[1])) if mark else {}


def describe_names(summary: ModelSummary, data: bytes) -> tuple[str, ...]:
    """Return a note on which tensor is which, if the model `data` has several on one side."""
    sides = [side for side in (summary.inputs, summary.outputs) if len(side) > 1]
    names = read_embedded(data) if sides else {}
    pairs = [
        f"{spec.name[:_MAX_NAME_CHARS]!a} is your {names[spec.name][:_MAX_NAME_CHARS]!a}"
        for side in sides
        for spec in side
        if names.get(spec.name, spec.name) != spec.name
    ]
    name_list = ", ".join(pairs[:_LISTED])[:600] + ", …" * (len(pairs) > _LISTED)
    return (Code.EXPORTERS_NAMES(names=name_list),) if pairs else ()
