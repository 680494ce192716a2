"""Finds where each layer begins in a module's image, so that a debug probe can stop there.

The image itself has no such table, since devices need none. A farm signs it in the provenance.

There, the annotation `layers` of the byproduct `image` has the offset of each layer's function.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pydantic import ValidationError

from tinymlaas.contract.module.timing import WORK_PATH, ModuleWork
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.archive import Archive

LayerEntries = Sequence[tuple[int, ...]]
"""For each layer of `read_cycle_counts`, the byte offsets in the image where its function begins.

A layer has several if gcc made specialised copies. The sequence is empty if any layer's is unknown.
"""


def read_cycle_counts(archive: Archive) -> ModuleWork | None:
    """Return the cycle counts that are stored in a module; None if it has no readable ones."""
    try:
        return parse_stored(archive.members[WORK_PATH], ModuleWork)
    except (KeyError, ValidationError):
        return None


def layer_entries(archive: Archive, functions: Mapping[str, Sequence[int]]) -> LayerEntries:
    """Return where each layer begins, given the offsets of the image's `functions` by name."""
    work = read_cycle_counts(archive)
    entries = [tuple(functions.get(layer.function, ())) for layer in work.layers] if work else []
    return tuple(entries) if all(entries) else ()


def encode_entries(entries: LayerEntries) -> str:
    """Return hexadecimal offsets, with commas between copies and spaces between layers."""
    return " ".join(
        ",".join(f"{offset:x}" for offset in layer_offsets) for layer_offsets in entries
    )


def decode_entries(text: str, archive: Archive) -> LayerEntries:
    """Parse the text of `encode_entries`; return () if it does not match the module's layers."""
    try:
        entries = tuple(
            tuple(int(n, 16) for n in layer_text.split(",")) for layer_text in text.split()
        )
    except ValueError:
        return ()
    work = read_cycle_counts(archive)
    return entries if work is not None and len(entries) == len(work.layers) else ()
