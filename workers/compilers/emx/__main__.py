"""Describes emx-onnx-cgen, and answers the plugin interface's calls."""

from __future__ import annotations

from importlib.metadata import version

from tinymlaas.contract.compiler import CompilerDescription
from tinymlaas.contract.device import Core
from tinymlaas.workers.compilers.emx.compile_model import PACKAGE, compile_model, operators
from tinymlaas.workers.compilers.plugin_program import serve

_DTYPES = ("float32", "int8", "uint8", "int16", "int32", "int64", "bool")
# Its C takes an int for 32 bits and reads weights from RAM; a vendor's core has its own compiler.
_LEFT_OUT = ("avr", "msp430", "custom")


def describe() -> CompilerDescription:
    """Return the description."""
    names = operators()
    return CompilerDescription.model_validate(
        {
            "name": "emx",
            "version": version(PACKAGE),
            "cores": [core for core in Core if core not in _LEFT_OUT],
            "operators": [{"format": "onnx", "dtype": d, "operators": names} for d in _DTYPES],
            "sits_out": [
                {"why": "plain loops, a buffer for each tensor", "objectives": ["latency", "ram"]},
                {"why": "it computes quantised layers in float", "dtypes": ["int8", "uint8"]},
            ],
        },
        strict=False,
    )


if __name__ == "__main__":
    serve(describe, compile_model)
