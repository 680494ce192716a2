"""Loads what every compile needs when the sandbox's zygote imports this, so that no job has to."""

import onnx.defs
import onnx.inliner

from tinymlaas.compiler.kernels.common import library, templates

templates.load()
library.paths()
onnx.defs.has("Relu")  # the first lookup registers the schemas of all operators
