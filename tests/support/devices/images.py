"""Small images for this machine, signed, whose modules add up a few numbers."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module import image
from tinymlaas.module.image import HEADER_BYTES, Image
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain.image.linking import ImageRecipe, link
from tinymlaas.workers.build.delivery.image_self_test import generate_self_test_inputs

_SOURCE = """\
#include <stdint.h>
static const uint8_t filling[3000] = {[0] = 1, [2999] = %d};
int32_t net_setup(uint8_t *arena) { arena[32] = 7; return 0; }
int32_t net_run(uint8_t *arena) {
  %s
  arena[16] = (uint8_t)(arena[0] + arena[1] + arena[2] + arena[32] + filling[arena[3] %% 2 * 2999]);
  return 0;
}
"""
INPUT = TensorSpec(name="x", shape=(4,), dtype=DType.UINT8)
OUTPUT = TensorSpec(name="y", shape=(1,), dtype=DType.UINT8)
SEED = 99


def make(folder: Path, fill: int = 1, statement: str = "") -> Image:
    """Link an image, not signed, whose module begins each inference with `statement`."""
    folder.mkdir()
    source = (_SOURCE % (fill, statement)).encode()
    flags = ("-O1", "-fcf-protection=none", "-ffunction-sections", "-fdata-sections")
    recipe = ImageRecipe(Core.HOST, {"net.c": source}, ("net.c",), flags, ("net_setup", "net_run"))
    before = Path.cwd()
    os.chdir(folder)  # it works where it stands, as in a job of the sandbox
    try:
        linked = link(recipe)
    finally:
        os.chdir(before)
    tensors = image.encode_tensor_table(
        [ArenaTensor(spec=INPUT, offset=0), ArenaTensor(spec=OUTPUT, offset=16)]
    )
    numbers = [int(x) for x in generate_self_test_inputs(SEED, [INPUT])[0]]
    answer = (sum(numbers[:3]) + 7 + (fill if numbers[3] % 2 else 1)) % 256
    code = HEADER_BYTES + len(linked.content)
    return Image(
        name="net",
        target=CapabilityClass(core=Core.HOST),
        version=1,
        address=image.ANYWHERE,
        setup=HEADER_BYTES + linked.entries[0],
        run=HEADER_BYTES + linked.entries[1],
        arena_bytes=48,
        arena_alignment=16,
        stack_bytes=0,
        tensors=code,
        inputs=1,
        outputs=1,
        selftest=code + len(tensors),
        model_digest="0" * 64,
        content=linked.content
        + tensors
        + image.encode_selftest_table(SEED, 0.0, [bytes([answer])]),
    )


def make_deaf(folder: Path) -> Image:
    """Link an image that passes its self-test, and answers 0 to any other input."""
    tested = generate_self_test_inputs(SEED, [INPUT])[0]
    is_other = " || ".join(f"arena[{at}] != {value}" for at, value in enumerate(tested))
    return make(folder, statement=f"if ({is_other}) {{ arena[16] = 0; return 0; }}")


def signed(made: Image, signer: LocalSigner, version: int = 1, **changes: object) -> bytes:
    """Return the file of the image with that version and those changes, signed."""
    changed = replace(made, version=version, **changes)  # type: ignore[arg-type]
    return image.encode(image_signature.sign(changed, signer))


M55 = {"core": "cortex-m55", "fpu": "double", "mve": "float", "dsp": True, "newest": 3}
M55 |= {"slot_bytes": 4096, "arena_bytes": 4096}
