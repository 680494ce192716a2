"""Preloads ONNX's schemas in the sandbox's fork server, so that no job has to."""

import onnx.defs
import onnx.inliner

onnx.defs.has("Relu")  # the first lookup registers the schemas of all operators
