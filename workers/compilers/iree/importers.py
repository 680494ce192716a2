"""Turns a model into MLIR that IREE reads."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.plugin_program import report_vendor_crash

_MIN_OPSET = 17  # IREE's manual advises it: the importer lacks older forms of many operators


def from_onnx(model: Path, mlir: Path) -> None:
    """Convert an ONNX model to the text of MLIR, using IREE's copy of torch-mlir's importer."""
    from tinymlaas.workers.compilers.iree.onnx_rewrites import rewrite_for_iree

    proto = rewrite_for_iree(model.read_bytes())
    proto.graph.name = "main"  # it becomes part of symbols
    with report_vendor_crash("IREE"):
        _run_onnx_importer(proto, mlir)


def _run_onnx_importer(proto: Any, mlir: Path) -> None:
    import onnx
    from iree.compiler.extras import onnx_importer
    from iree.compiler.ir import Context, MLIRError
    from iree.compiler.passmanager import PassManager

    try:
        if any(opset.version < _MIN_OPSET for opset in proto.opset_import if not opset.domain):
            proto = onnx.version_converter.convert_version(proto, _MIN_OPSET)
        info = onnx_importer.ModelInfo(onnx.shape_inference.infer_shapes(proto, data_prop=True))
        with Context() as context:
            module = info.create_module(context=context).operation
            onnx_importer.NodeImporter.define_function(info.main_graph, module).import_all()
            # Weights as plain attributes: Python cannot read a resource back.
            PassManager.parse("builtin.module(iree-util-import-resources)").run(module)
            # Bytecode would keep those resources, whose alignment IREE loses in a small file.
            with mlir.open("wb") as file:
                module.print(file=file, binary=True)
    except (onnx_importer.OnnxImportError, MLIRError, RuntimeError) as error:
        raise UnsupportedModel(f"IREE cannot import it: {error}. Try another --compiler") from None


def from_tflite(model: Path, mlir: Path, *, for_riscv: bool) -> None:
    """Convert a TFLite model to TOSA MLIR for IREE, as bytecode since IREE rejects the text."""
    import tosa_converter_for_tflite as tosa

    from tinymlaas.workers.compilers.iree.tflite_rewrites import rewrite_for_tosa

    rewritten = mlir.with_suffix(".tflite")
    rewritten.write_bytes(rewrite_for_tosa(model.read_bytes(), for_riscv=for_riscv))
    with report_vendor_crash("Arm's TOSA converter"):
        try:
            tosa.tflite_flatbuffer_to_tosa_mlir(
                str(rewritten), str(mlir), tosa.TosaConverterOutputFormat.Bytecode
            )
        except RuntimeError as error:
            raise UnsupportedModel(
                f"it cannot be converted to TOSA: {error}. Try another --compiler"
            ) from None
