"""Checks ONNX files, fixes their shapes, and rewrites operators in simpler ones."""
