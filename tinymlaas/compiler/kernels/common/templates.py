"""Fills in the kernels that are templates: the files ``*.c.j2``, in Jinja's syntax."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.code import (
    BLOCK_PARAMETER,
    C_TYPES,
    Body,
    Constant,
    KernelCode,
    Snippet,
    block_macro,
    braces,
    float_literal,
)
from tinymlaas.compiler.kernels.common.context import GenericWriter, KernelContext
from tinymlaas.compiler.kernels.common.library import FOLDER
from tinymlaas.compiler.kernels.common.updatable import const_qualifiers
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.models.arrays import Array

if TYPE_CHECKING:
    from jinja2 import Environment

_COMPILED = FOLDER / "__pycache__"
# Few modules need these templates, so `load` takes them only once their compiled form is cached.
_RARE_FOLDERS = (
    "banded/",
    "classical/",
    "features/",
    "indexing/",
    "int8_weights/",
    "normalisation/",
    "selection/",
    "simd_float/",
    "soft_float/",
    "unsigned/",
)


def render(template: str, /, **values: object) -> str:
    """Return the C of `template`, which is a path below ``kernels/``.

    A line that begins with ``%`` is a statement of Jinja. The filter ``f32`` writes a float.
    Templates may use `braces`, `C_TYPES`, `RANGES` and the module `strides`.
    See docs/design/kernels.md#templates.
    """
    return _environment().get_template(template).render(values)


def render_shared(template: str, name: str, /, **values: object) -> Snippet:
    """Render a template as the C function `name`, which several layers may share.

    `name` must differ whenever `values` do, since a module holds each name once.
    """
    return Snippet(name, render(template, name=name, **values))


def render_body(template: str, /, **values: object) -> Body:
    """Render a kernel template and split it into the layer function's body and its helpers.

    The body is the text inside ``% call layer_function(…)``. That call's arguments count the
    `inputs` and `outputs`, and say whether the function uses `scratch`.
    """
    bodies = list[Body]()

    def layer_function(
        caller: Callable[[], str], inputs: int = 1, outputs: int = 1, *, scratch: bool = False
    ) -> str:
        bodies.append(Body(("" if scratch else "  (void)scratch;\n") + caller(), inputs, outputs))
        return ""

    helpers = render(template, layer_function=layer_function, **values)
    (only,) = bodies
    return replace(only, helpers=helpers)


def render_kernel(
    template: str, layer: object, name: str, *, in_place: bool = False, **values: object
) -> KernelCode:
    """Return a kernel that is wholly written by its template, which gets `layer` and `name`.

    ``include(file)`` adds a file of the library. ``constant(suffix, array)`` and
    ``shared(template, name, …)`` add a constant and a snippet, and give their names.
    """
    constants = list[Constant]()
    snippets = list[Snippet]()
    library = list[str]()

    def constant(suffix: str, data: Array) -> str:
        constants.append(Constant(f"{name}_{suffix}", data))
        return constants[-1].name

    def snippet(template: str, name: str, /, **values: object) -> str:
        snippets.append(render_shared(template, name, **values))
        return snippets[-1].name

    values |= {"constant": constant, "shared": snippet, "include": library.append}
    written = render_body(template, name=name, layer=layer, **values)
    code = KernelCode(name, written, tuple(constants), in_place=in_place)
    return replace(code, snippets=tuple(snippets), library=tuple(library))


def from_template(template: str, /, **values: Any) -> GenericWriter:
    """Return a writer whose kernel is wholly that of `render_kernel` with these arguments.

    The template also gets `updatable`.
    """

    def write(layer: object, function: str, context: KernelContext) -> KernelCode:
        return render_kernel(template, layer, function, updatable=context.updatable, **values)

    return write


def load() -> None:
    """Compile the kernels' Jinja templates in advance, since that is slower than rendering them."""
    for name in _environment().list_templates(extensions=["j2"]):
        # The stamp exists once `precompile` has cached the templates, and all then load quickly.
        rare = Path(name).name.startswith(("fast_", "winograd_", "vector_"))  # a module needs few
        rare |= name.startswith(_RARE_FOLDERS)
        if not rare or _cache_stamp_path().exists():
            _environment().get_template(name)


@cache
def precompile() -> None:
    """Cache the compiled Jinja templates in ``__pycache__``, which the sandbox cannot write to."""
    with suppress(OSError):
        if not _cache_stamp_path().exists():
            _COMPILED.mkdir(exist_ok=True)
            _cache_stamp_path().touch()
            load()


@cache
def _cache_stamp_path() -> Path:
    """Return the marker file for this Python version and the newest change of any template."""
    newest = max(path.stat().st_mtime_ns for path in (Path(__file__), *FOLDER.rglob("*.j2")))
    return _COMPILED / f"{sys.implementation.cache_tag}-{newest}"


@cache
def _environment() -> Environment:
    """Return the Jinja environment with the filters and helpers that all templates may use."""
    import jinja2

    from tinymlaas.system.template_cache import TemplateCache

    environment = jinja2.Environment(  # noqa: S701 - C, not HTML
        loader=jinja2.FileSystemLoader(FOLDER),
        bytecode_cache=TemplateCache(_COMPILED, __file__),
        auto_reload=False,
        undefined=jinja2.StrictUndefined,
        extensions=["jinja2.ext.do"],
        line_statement_prefix="%",
        trim_blocks=True,
        keep_trailing_newline=True,
    )
    environment.filters["f32"] = float_literal
    environment.globals.update(braces=braces, strides=strides, C_TYPES=C_TYPES, RANGES=RANGES)
    environment.globals.update(const_qualifiers=const_qualifiers)
    environment.globals.update(  # for helpers that read an updatable module's constants
        block_parameter=lambda updatable: BLOCK_PARAMETER if updatable else "",
        pass_block=lambda function, updatable: block_macro(function) if updatable else "",
    )
    return environment
