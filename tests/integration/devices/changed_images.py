"""Images whose interface differs from that of a device's firmware."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.module.image import HEADER_BYTES, Image


def with_longer_input(net: Image) -> Image:
    at = net.tensors - HEADER_BYTES + 4  # the input's size; the module reads only its first 4
    return replace(net, content=net.content[:at] + b"\x08" + net.content[at + 1 :])
