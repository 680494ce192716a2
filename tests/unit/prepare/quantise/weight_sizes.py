"""Counts the bytes of a model's weights."""

from __future__ import annotations

from tinymlaas.compiler.switches import Switches
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build


def count_weight_bytes(model: bytes) -> int:
    found = inspect(model, "model")
    target = catalog.get("rpi-pico2").capability_class()
    built = build(found.model, "m", target, Switches(), fmt=found.format, summary=found.summary)
    return built.weight_bytes
