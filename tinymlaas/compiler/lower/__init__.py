"""Lowers TFLite operators to layers. New ONNX operators are listed in `read.onnx.table` instead.

`lowering` calls the functions in `table` and `float32`. To add one, see docs/add-an-operator.md.
"""
