"""Renders the Jinja templates of a module's C interface, which lie beside this file."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain.c_helpers import c_float_literal, c_string_literal

if TYPE_CHECKING:
    from jinja2 import Environment

_C_TYPES = {
    DType.FLOAT32: "float",
    DType.FLOAT16: "uint16_t",  # IEEE 754 binary16 bits, as not every C compiler has the type
    DType.INT8: "int8_t",
    DType.UINT8: "uint8_t",
    DType.INT16: "int16_t",
    DType.INT32: "int32_t",
    DType.INT64: "int64_t",
    DType.BOOL: "uint8_t",
}


def render_c(template: str, name: str, **values: object) -> str:
    """Return the C that `template` writes for the module `name`, which it also gets as ``NAME``."""
    return _environment().get_template(template).render(name=name, NAME=name.upper(), **values)


@cache
def _environment() -> Environment:
    import jinja2

    from tinymlaas.system.template_cache import TemplateCache

    folder = Path(__file__).parent
    environment = jinja2.Environment(  # noqa: S701 - C, not HTML
        loader=jinja2.FileSystemLoader(folder),
        bytecode_cache=TemplateCache(folder / "__pycache__", __file__),
        trim_blocks=True,
        keep_trailing_newline=True,
        undefined=jinja2.StrictUndefined,
    )
    environment.filters.update(
        c_float=c_float_literal,
        c_string=c_string_literal,
        c_type=_C_TYPES.__getitem__,
        # A name from the model must not end the comment that contains it.
        c_comment=lambda text: re.sub(r"[^A-Za-z0-9_.:;,\-]", "?", text)[:80],
    )
    return environment
