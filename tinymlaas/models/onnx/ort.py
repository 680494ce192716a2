"""Imports onnxruntime with its telemetry switched off.

Official Linux builds from 1.29 on send events about processes, sessions and models, and store a
device identifier in the user's cache folder. This variable prevents it, if it is set before the
import (onnxruntime's Privacy.md). So always import onnxruntime from here: nobody's models may be
reported.
"""

from __future__ import annotations

import os

os.environ["ORT_DISABLE_TELEMETRY"] = "1"

import onnxruntime as ort

__all__ = ["ort"]
