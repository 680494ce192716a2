"""An image in the layout that the manual describes."""

from __future__ import annotations

import re

from tests.support.project.project import ROOT
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.module import image

PAGE = (ROOT / "docs/reference/device-image-format.md").read_text()
FIELDS = [(int(a), int(n), f) for a, n, f in re.findall(r"\| (\d+) \| (\d+) \| `(\w+)`", PAGE)]
NUMBERS = {name: 0x100 + at for at, _, name in FIELDS if 76 <= at <= 112}
IMAGE = image.Image(
    name="net",
    target=CapabilityClass(core="cortex-m55", fpu="double", mve="integer", dsp=True),
    model_digest="ab" * 32,
    content=b"content",
    signature=bytes(range(64)),
    **NUMBERS,
)
