"""Converts a framework's model to ONNX or TFLite, and checks the result against the framework."""
