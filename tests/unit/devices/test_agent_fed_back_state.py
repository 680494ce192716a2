"""Where the firmware feeds an output back into an input, each compared module gets its own."""

from __future__ import annotations

import ctypes
import random
from dataclasses import dataclass, replace

import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tests.support.devices.updater_device import OK, UpdaterDevice
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.module import image
from tinymlaas.module.image import HEADER_BYTES, Image
from tinymlaas.workers.build.delivery.device_image import generate_self_test_inputs

NO_ROOM, STATE_LOST = 4, 8
IN_TURN = 48 + 8 + 2 * 5  # an arena, the inputs, and both modules' outputs
# The state is the last sample, in another order in each module; the answer adds up both samples.
_STEP = """
    uint8_t answer = arena[0] + arena[4 + %d];
    for (int i = 0; i < 4; i++) arena[20 + (i ^ %d)] = arena[i] * %d;
    arena[16] = answer;
    return 0;
"""


@dataclass(frozen=True)
class Recurrent:
    """A module whose state leaves it `factor` times as large as it must come back."""

    image: Image
    place: int
    factor: int

    def sign(self, version: int, *, state_first: bool = False, scaled: bool = True) -> bytes:
        def tensor(offset: int, size: int, scale: float = 1.0) -> ArenaTensor:
            scales = Quantization(scale=scale, zero_point=0) if scaled else None
            spec = TensorSpec(name="t", shape=(size,), dtype=DType.UINT8, quantization=scales)
            return ArenaTensor(spec=spec, offset=offset)

        order = -1 if state_first else 1
        inputs = [tensor(0, 4), tensor(4, 4)][::order]
        table = image.encode_tensor_table([*inputs, tensor(16, 1), tensor(20, 4, 1 / self.factor)])
        drawn = generate_self_test_inputs(images.SEED, [each.spec for each in inputs])
        sample, state = (each.tolist() for each in drawn[::order])
        outputs = [
            bytes([(sample[0] + state[self.place]) % 256]),
            bytes(sample[i ^ self.place] * self.factor % 256 for i in range(4)),
        ]
        code = self.image.content[: self.image.tensors - HEADER_BYTES]
        content = code + table + image.encode_selftest_table(images.SEED, 0.0, outputs)
        made = replace(self.image, content=content, selftest=self.image.tensors + len(table))
        return images.signed(made, SIGNER, version, inputs=2, outputs=2, stateless=True)


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> list[Recurrent]:
    folder, made = tmp_path_factory.mktemp("recurrent"), []
    for place, factor in ((0, 1), (3, 1), (2, 3)):
        statement = _STEP % (place, place, factor)
        made.append(Recurrent(images.make(folder / str(place), statement=statement), place, factor))
    return made


class Firmware:
    """It updates a device from `former` to `new`, and keeps the state between inferences."""

    def __init__(
        self, device: UpdaterDevice, former: Recurrent, new: Recurrent, **form: bool
    ) -> None:
        self.device, self.state, self.chance = device, bytes(4), random.Random(1)
        self.state_first, self.last_sample = form.get("state_first", False), bytes(4)
        for version, module in enumerate((former, new), 1):
            assert device.write(0, module.sign(version, **form), last=True) == OK
            assert device.call("activate", False) == OK
            self.factor = former.factor
            self.run(12 if version == 1 else 1)
        self.factor = new.factor

    def run(self, count: int, *, wakes: bool = False, feeds: bool = True) -> int:
        """Infer on random samples; return how many answers were wrong."""
        wrong = 0
        for _ in range(count):
            if wakes:
                self.device.wake()
            sample, other = (bytes(self.chance.choices(range(10, 80), k=4)) for _ in range(2))
            state = self.state if feeds else other
            outputs = self.device.infer_all(state + sample if self.state_first else sample + state)
            self.device.tick()
            if outputs:
                wrong += outputs[0] != sample[0] + self.last_sample[0]
                self.state = bytes(round(each / self.factor) for each in outputs[1:])
                self.last_sample = sample
        return wrong


@pytest.mark.parametrize(
    ("former", "new", "form", "port"),
    [
        (0, 1, {}, {}),
        (0, 1, {"scaled": False}, {"arena": IN_TURN}),
        (0, 1, {"state_first": True}, {}),
        (2, 1, {}, {}),
        (1, 2, {}, {"arena": IN_TURN}),
        (0, 2, {}, {"sleeps": True}),
        (0, 1, {}, {"answers_with_former": True}),
        (1, 2, {}, {"answers_with_former": True, "sleeps": True, "arena": IN_TURN}),
    ],
    ids=str,
)
def test_modules_that_agree_with_their_own_states_are_found_to_agree(
    updater: ctypes.CDLL, modules: list[Recurrent], former: int, new: int, form: dict, port: dict
) -> None:
    device = UpdaterDevice(updater, **port)
    firmware = Firmware(device, modules[former], modules[new], **form)
    wakes = "sleeps" in port
    firmware.run(1, wakes=wakes)  # the new module begins with the former one's state
    assert firmware.run(100, wakes=wakes) == 0
    found = device.comparison()
    assert (found.compared, found.skipped, found.values[0].squared_difference) == (100, 1, 0)
    assert found.values[0].variance > 100


def test_firmware_that_resets_the_state_resets_that_of_both_modules(
    updater: ctypes.CDLL, modules: list[Recurrent]
) -> None:
    firmware = Firmware(UpdaterDevice(updater), *modules[:2])
    for _ in range(5):
        firmware.state = bytes(4)
        firmware.run(10)
    found = firmware.device.comparison()
    assert (found.compared, found.values[0].squared_difference) == (49, 0)


def test_second_input_that_is_not_fed_back_reaches_both_modules_and_is_paced(
    updater: ctypes.CDLL, modules: list[Recurrent]
) -> None:
    firmware = Firmware(UpdaterDevice(updater), modules[0], modules[0])
    firmware.run(100, feeds=False)
    found = firmware.device.comparison()
    assert (found.compared, found.values[0].squared_difference) == (pytest.approx(49, abs=2), 0)


def test_device_says_when_a_reset_has_lost_the_former_modules_state(
    updater: ctypes.CDLL, modules: list[Recurrent]
) -> None:
    firmware = Firmware(device := UpdaterDevice(updater, retains=True), *modules[:2])
    firmware.run(21)
    assert firmware.run(5, wakes=True) == 0
    found = device.comparison()
    assert (found.compared, found.values[0].squared_difference) == (20, 0)
    assert (found.running, device.obstacle()) == (False, STATE_LOST)


def test_device_says_when_its_arena_has_no_room_for_both_modules_outputs(
    updater: ctypes.CDLL, modules: list[Recurrent]
) -> None:
    firmware = Firmware(device := UpdaterDevice(updater, arena=IN_TURN - 1), *modules[:2])
    firmware.run(3)
    assert (device.comparison().no_room, device.obstacle()) == (True, NO_ROOM)
