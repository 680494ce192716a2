"""The built-in compilers as plain data: importing this module loads none of them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class BuiltIn:
    """Where a built-in compiler is, and what it needs."""

    module: str  # the plugin module
    requires: str  # the library it needs
    extra: str  # the extra of tinymlaas that installs this library
    preload: tuple[str, ...] = ()  # modules that its jobs find already imported
    without: str = ""  # what else changes where that library is missing


BUILT_IN = {
    "cmsis-nn": BuiltIn("tinymlaas.workers.compilers.cmsis_nn.plugin", "tflite", "models"),
    "tflm": BuiltIn(
        "tinymlaas.workers.compilers.tflm.plugin",
        "tflite_micro",
        "tflm",
        without="LiteRT judges integer TFLite models, within a tolerance and not bit for bit",
    ),
    "tvm": BuiltIn(
        "tinymlaas.workers.compilers.tvm.plugin",
        "tvm",
        "tvm",
        (
            "tvm",
            "tinymlaas.models.onnx.operators.table",
            "tinymlaas.workers.compilers.tvm.onnx_to_relax",
            "tinymlaas.workers.compilers.tvm.supplied_steps",
        ),
    ),
}

FOR_ACCELERATORS = {
    "ethos-u": BuiltIn("tinymlaas.workers.compilers.ethos_u.plugin", "ethosu", "ethos-u"),
    "gpu": BuiltIn(
        "tinymlaas.workers.compilers.gpu.plugin",
        "tvm",
        "gpu",
        ("tvm", "tinymlaas.workers.compilers.gpu.launches"),
    ),
}
"""Compilers that are looked for only if an order or a pool names them, or its board needs them."""
