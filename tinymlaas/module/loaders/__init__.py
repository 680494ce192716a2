"""Writes the loaders through which Python and JavaScript call a module.

``interface.py.in`` is the part that the loaders for Python share. Each adds the class `Model` for
its runtime: ``wasmtime.py.in``, and ``shared_library.py.in`` in the package for pip.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path

from tinymlaas.contract.module.compiler import ArenaTensor


def render_loader(
    template: str,
    name: str,
    inputs: Iterable[ArenaTensor],
    outputs: Iterable[ArenaTensor],
    **further_values: str,
) -> bytes:
    """Return the loader `template`, a file in this folder without ``.in``, for the module `name`.

    Each ``@KEY@`` in it is replaced by the value of that name, and a line ``@include FILE@`` by
    another template.
    """
    # Python would read JSON's escape of a character beyond U+FFFF as two broken characters.
    write_literal = ascii if template.endswith(".py") else json.dumps
    values = {
        "NAME": name,
        "INPUTS": write_literal([*map(_describe, inputs)]),
        "OUTPUTS": write_literal([*map(_describe, outputs)]),
        **further_values,
    }
    text = re.sub(r"@include (\S+)@\n", lambda match: _read(match[1]), _read(template))
    return re.sub(r"@(\w+)@", lambda match: values[match[1]], text).encode()


def _read(template: str) -> str:
    return Path(__file__).with_name(f"{template}.in").read_text("utf-8")


def _describe(tensor: ArenaTensor) -> dict[str, object]:
    """Describe a tensor for the loaders, in values that both JSON and Python can write."""
    spec = tensor.spec
    description: dict[str, object] = {
        "name": spec.name,
        "dtype": spec.dtype.value,
        "shape": list(spec.shape),
    }
    if spec.quantization is not None:
        description |= {
            "scale": spec.quantization.scale,
            "zero_point": spec.quantization.zero_point,
        }
    return description
