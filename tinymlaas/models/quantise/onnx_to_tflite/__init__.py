"""Translates a float ONNX model into TFLite's operators.

`rewrites` puts simpler ONNX operators in place of others, and `table` names the function that
translates each of those that remain. `values` keeps track of the order of every tensor's axes.
"""
