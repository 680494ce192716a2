"""Compiles a whole model with TVM: its functions become the layers of a module."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Mapping

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.pipeline import add_stream_and_features, to_c
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.workers.compilers.tvm.model_parts import open_model_parts
from tinymlaas.workers.compilers.tvm.supplied_steps import TvmPartCompiler

_Options = Mapping[str, str] | None


def generate(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str = "model",
    options: _Options = None,
    summary: ModelSummary | None = None,
) -> BuiltModule:
    """Compile a whole model to a C module with TVM. External symbols begin with `name`.

    With a `summary` of the model, the module also has what that describes around the network:
    feature extraction, a sliding window over streamed input, and state between inferences.

    Raises:
        UnsupportedModel: it cannot be compiled; the reason names the operators.
    """
    return _compile_whole_model(data, fmt, target, name, options, summary)[0]


def generate_object(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str = "model",
    options: _Options = None,
) -> tuple[BuiltModule, bytes]:
    """Return the module and its ELF object, for a core without a C compiler."""
    from tinymlaas.workers.compilers.tvm.elf_object import emit_object

    built, supplier = _compile_whole_model(data, fmt, target, name, options)
    return built, emit_object(built.module, supplier.kernels)


def _compile_whole_model(
    data: bytes,
    fmt: ModelFormat,
    target: CapabilityClass,
    name: str,
    options: _Options,
    summary: ModelSummary | None = None,
) -> tuple[BuiltModule, TvmPartCompiler]:
    """Return the module, and the compiler that holds the TVM functions of its kernels."""
    switches = parse(options or {})
    supplier = TvmPartCompiler(target, switches)
    with contextlib.redirect_stdout(sys.stderr):  # TVM's importers print
        program = open_model_parts(data, fmt, switches).compile_part(data, supplier)
    return to_c(
        add_stream_and_features(program, summary), f"{name}_run", target, switches
    ), supplier
