"""Generates the small C function through which MicroPython calls a module's image.

On a farm, the provenance's byproduct `image` holds this code in its annotation `micropython`: two
offsets, then base64.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from jinja2 import StrictUndefined, Template

from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module import image
from tinymlaas.module.archive import Archive

GLUE_SYMBOLS = ("tinymlaas_call", "tinymlaas_image_distance")
"""The function that MicroPython calls, and the word that leads it to the image."""

TYPECODES = {
    DType.FLOAT32: "f",
    DType.FLOAT16: "f",  # MicroPython has no arrays of them, so the glue converts them
    DType.INT8: "b",
    DType.UINT8: "B",
    DType.INT16: "h",
    DType.INT32: "i",
    DType.INT64: "q",
    DType.BOOL: "B",
}


@dataclass(frozen=True)
class Glue:
    """The machine code through which MicroPython calls a module, and its symbols' byte offsets."""

    content: bytes
    offsets: Sequence[int]

    def encode(self) -> str:
        """Return the offsets and the code in base64, separated by spaces, for a provenance."""
        return " ".join([*map(str, self.offsets), base64.b64encode(self.content).decode()])

    @staticmethod
    def decode(text: str) -> Glue:
        """Parse a text of offsets and then base64 code, separated by spaces, into a `Glue`."""
        *offsets, content = text.split()
        return Glue(base64.b64decode(content), [int(offset) for offset in offsets])


def generate_glue(archive: Archive, module_image: image.Image) -> bytes:
    """Return the C source of the function through which MicroPython calls `module_image`."""
    manifest = archive.manifest
    facts = {
        "manifest": manifest,
        "tensors": [*manifest.inputs, *manifest.outputs],
        "typecodes": TYPECODES,
        "count_bytes": count_array_bytes,
        "setup": module_image.setup - image.HEADER_BYTES,
        "run": module_image.run - image.HEADER_BYTES,
    }
    source = Path(__file__).with_suffix(".c.j2").read_text("utf-8")
    template: Template = Template(
        source, undefined=StrictUndefined, trim_blocks=True, keep_trailing_newline=True
    )
    return template.render(facts).encode()


def count_array_bytes(spec: TensorSpec) -> int:
    """Return the bytes of a tensor's MicroPython array, in which float16 is held as float32."""
    return spec.size * struct.calcsize(f"<{TYPECODES[spec.dtype]}")
