"""Compiles a whole model with TVM: its functions become the layers of a module."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Mapping

from tinymlaas.compiler.build import Built, assemble
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.model import ModelFormat
from tinymlaas.workers.compilers.tvm.model_parts import OnnxParts, TfliteParts
from tinymlaas.workers.compilers.tvm.supplied_steps import Supplier

_Options = Mapping[str, str] | None


def generate(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str = "model",
    options: _Options = None,
) -> Built:
    """Return the module of the model in `data`. External symbols begin with `name`.

    Raises:
        UnsupportedModel: it cannot be compiled; the reason names the operators.
    """
    return _whole(data, fmt, target, name, options)[0]


def generate_object(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str = "model",
    options: _Options = None,
) -> tuple[Built, bytes]:
    """Return the module and its ELF object, for a core without a C compiler."""
    from tinymlaas.workers.compilers.tvm.elf_object import emit_object

    built, supplier = _whole(data, fmt, target, name, options)
    return built, emit_object(built.module, supplier.kernels)


def _whole(
    data: bytes, fmt: ModelFormat, target: CapabilityClass, name: str, options: _Options
) -> tuple[Built, Supplier]:
    switches = parse(options or {})
    supplier = Supplier(target, switches)
    parts = OnnxParts(data) if fmt is ModelFormat.ONNX else TfliteParts(data)
    with contextlib.redirect_stdout(sys.stderr):  # TVM's importers print
        program = parts.compiled(data, supplier)
    return assemble(program, f"{name}_run", target, switches), supplier
