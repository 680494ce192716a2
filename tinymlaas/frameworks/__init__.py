"""Converts a framework's object or file to ONNX or TFLite, and has the framework judge it."""
