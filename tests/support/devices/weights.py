"""Small updatable modules, written by hand, and images of weights for them."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from tests.support.devices.images import INPUT, OUTPUT, SEED
from tinymlaas.client.fleet.linked_code import describe_code
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import Quantization
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.module.weights_image import Weights, with_weights
from tinymlaas.workers.build.delivery.image_self_test import generate_self_test_inputs

# The constants are a factor, whether inputs that end in 0 fail, and a step of the state.
_SOURCE = """\
#include <stdint.h>
static const uint8_t linked[3] = {%(factor)d};
int32_t %(name)s_setup_with(uint8_t *arena, const uint8_t *constants) {
  arena[32] = 0;
  return (int32_t)((uintptr_t)constants %% 16);
}
int32_t %(name)s_run_with(uint8_t *arena, const uint8_t *constants) {
  constants = constants ? constants : linked;
  arena[16] = (uint8_t)(arena[%(element)d] * constants[0] + arena[32]);
  arena[32] = (uint8_t)(arena[32] + constants[2]);
  return constants[1] && arena[3] == 0;
}
"""


@dataclass(frozen=True)
class Code:
    """A module that multiplies one `element` of its input by a factor."""

    name: str
    element: int
    linked_factor: int

    @property
    def code_id(self) -> str:
        return sha256(bytes([self.element]))

    def sources(self) -> dict[str, bytes]:
        """Return its files, as ``tinymlaas agent --for`` writes them."""
        values = {"name": self.name, "element": self.element, "factor": self.linked_factor}
        linked = self._describe(Weights(self.code_id, b"", ("off", "on"), (float("nan"), 0.5)))
        described = describe_code(linked, self.name, bytes([self.linked_factor]))
        return {f"{self.name}.c": (_SOURCE % values).encode(), **described}

    def image(
        self,
        factor: int,
        *,
        fails: bool = False,
        step: int = 0,
        calls: int = 1,
        off_by: int = 0,
        tolerance: float = 0.0,
        names: tuple[str, ...] = (),
        thresholds: tuple[float, ...] = (),
        scale: float = 0.0,
    ) -> Image:
        """Return weights, not signed, whose self-test's answer is `off_by` so much."""
        constants = bytes([factor, fails, step]) + random.Random(0).randbytes(3000)
        made = self._describe(Weights(self.code_id, constants, names, thresholds), scale)
        last = generate_self_test_inputs(SEED, [INPUT] * calls)[-1]
        answer = (int(last[self.element]) * factor + step * (calls - 1) + off_by) % 256
        test = image.encode_selftest_table(SEED, tolerance, [bytes([answer])])
        return replace(made, content=made.content + test, selftest_calls=calls, stateless=not step)

    def _describe(self, weights: Weights, scale: float = 0.0) -> Image:
        given = INPUT.model_copy(
            update={"quantization": Quantization(scale=scale, zero_point=0) if scale else None}
        )
        tensors = [ArenaTensor(spec=given, offset=0), ArenaTensor(spec=OUTPUT, offset=16)]
        header = Image(
            name=self.name,
            target=CapabilityClass(core=Core.HOST),
            **dict.fromkeys(("version", "address", "setup", "run", "tensors", "selftest"), 0),
            arena_bytes=48,
            arena_alignment=16,
            stack_bytes=0,
            inputs=1,
            outputs=1,
            model_digest=sha256(weights.constants),
            content=b"",
            stateless=True,
        )
        return with_weights(header, weights, tensors)


NET, OTHER = Code("net", 0, 3), Code("other", 1, 4)
RETRAINED = Code("retrained", 0, 5)  # the code of NET, with other linked weights
