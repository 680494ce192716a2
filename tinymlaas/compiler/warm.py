"""Loads the C templates when the sandbox's zygote imports this, so that no job has to."""

import onnx.inliner  # noqa: F401

from tinymlaas.compiler.kernels.common import templates

templates.load()
