"""Checks ONNX files, fixes their shapes, and rewrites operators in simpler ones.

`nodes` is a `Builder`: its `add` appends an ONNX node and returns the name of the result. A rewrite
returns False to leave its node as it is.
"""
