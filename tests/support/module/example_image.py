"""A signed image with fixed bytes."""

from __future__ import annotations

from tinymlaas.contract.device import CapabilityClass, Core, Fpu, Mve
from tinymlaas.module import image
from tinymlaas.module.signing.keys import LocalSigner

SIGNER = LocalSigner.generate()
IMAGE = image.Image(
    name="digits",
    target=CapabilityClass(core=Core.CORTEX_M55, fpu=Fpu.SINGLE, dsp=True, mve=Mve.FLOAT),
    version=7,
    address=image.ANYWHERE,
    setup=241,
    run=257,
    arena_bytes=672,
    arena_alignment=16,
    stack_bytes=124,
    tensors=272,
    inputs=1,
    outputs=2,
    selftest=332,
    model_digest="ab" * 32,
    content=b"content!",
)
