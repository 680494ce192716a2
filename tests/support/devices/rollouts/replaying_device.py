"""Devices with the real agent, whose modules replay what NumPy has computed for two models.

An input holds both models' outputs, and each module copies its own. So the agent's trial, counters,
comparison and sleep are real, while a day of inferences takes milliseconds. With state, a module
smooths its outputs, and the two keep that state with opposite signs.
"""

from __future__ import annotations

import contextlib
import ctypes
import subprocess
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.support.devices.rollouts.labelled_world import SMOOTHING
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.fleets.device_report import ON_TRIAL, decode_report
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus, Fault, Registration
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.devices import tally
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module import image
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain.image.linking import ImageRecipe, link
from tinymlaas.workers.build.delivery.device_image import generate_self_test_inputs

EPOCH = 1.7e9
_SIGNER = LocalSigner.generate()
_CODES = {meaning: at for at, meaning in image.MEANINGS.items()}
_STATE = 16  # floats; each tensor has twice as many in the arena
_MODULE = """\
int net_setup(float *arena) { return 0; }
int net_run(volatile float *arena) {
  for (int i = 0; i < 16; i++) {
    float value = i < %(width)d ? arena[%(first)d + i] : 0;
    if (%(sign)d) value = %(kept)ff * %(sign)d * arena[32 + i] + (1 - %(kept)ff) * value;
    arena[64 + i] = value;
    arena[96 + i] = %(sign)d * value;
  }
  return 0;
}
"""


@cache
def _load_agent() -> ctypes.CDLL:
    sources = [AGENT / f"{name}.c" for name in ("updater", "slots", "module", "sha256", "p256")]
    command = ["gcc", "-O1", "-shared", "-fPIC", "-DTINYMLAAS_WITHOUT_LWM2M", f"-I{AGENT}"]
    with TemporaryDirectory() as folder:
        made = Path(folder, "device.so")
        subprocess.run(
            [*command, Path(__file__).with_suffix(".c"), *sources, "-o", made], check=True
        )
        library = ctypes.CDLL(str(made))
    library.create.restype = ctypes.c_void_p
    library.live.restype = ctypes.c_bool
    return library


@cache
def make_image(
    version: int, widths: tuple[int, int], meaning: Meaning | None, state: bool
) -> bytes:
    """Return the signed image of version 1 or 2, of two models with outputs of these `widths`."""
    width = widths[version - 1]
    first = widths[0] * (version - 1)
    sign = (1, -1)[version - 1] * state
    source = _MODULE % {"width": width, "first": first, "sign": sign, "kept": SMOOTHING}
    flags = ("-O1", "-fcf-protection=none", "-ffunction-sections", "-fdata-sections")
    recipe = ImageRecipe(
        Core.HOST, {"net.c": source.encode()}, ("net.c",), flags, ("net_setup", "net_run")
    )
    with TemporaryDirectory() as folder, contextlib.chdir(folder):
        linked = link(recipe)
    tensors = [
        ArenaTensor(
            spec=TensorSpec(name=f"t{at}", shape=(size,), dtype=DType.FLOAT32), offset=128 * at
        )
        for at, size in enumerate((sum(widths) + 1, _STATE, width, _STATE))
        if state or at % 2 == 0
    ]
    inputs = generate_self_test_inputs(1, [each.spec for each in tensors[: 1 + state]])
    values = np.zeros(_STATE, np.float32)
    values[:width] = inputs[0][first : first + width]
    if state:
        values = (SMOOTHING * sign * inputs[1] + (1 - SMOOTHING) * values).astype(np.float32)
    answers = [values[:width].tobytes(), (sign * values).tobytes()][: 1 + state]
    table = image.encode_tensor_table(tensors)
    code = image.HEADER_BYTES + len(linked.content)
    made = image.Image(
        name="net",
        target=CapabilityClass(core=Core.HOST),
        version=version,
        address=image.ANYWHERE,
        setup=image.HEADER_BYTES + linked.entries[0],
        run=image.HEADER_BYTES + linked.entries[1],
        arena_bytes=512,
        arena_alignment=16,
        stack_bytes=0,
        tensors=code,
        inputs=1 + state,
        outputs=1 + state,
        selftest=code + len(table),
        model_digest="0" * 64,
        content=linked.content + table + image.encode_selftest_table(1, 1e-4, answers),
        meaning=_CODES.get(meaning, 0),
        stateless=True,
    )
    return image.encode(image_signature.sign(made, _SIGNER))


class ReplayingDevice:
    """A device whose inference n, after n times `period` seconds, gets `table[rows[n]]`."""

    def __init__(
        self, name: str, table: np.ndarray, rows: np.ndarray, period: int, *, sleeps: bool
    ) -> None:
        self._table = np.ascontiguousarray(table, "f4")
        self._rows = rows.astype("i8")
        self._agent = _load_agent()
        self._period = period
        self._done = 0
        self._device = ctypes.c_void_p(self._agent.create(_SIGNER.public_key.point, sleeps))
        relay = Registration(location="", address=("", 0), lifetime=3 * 3600, relayed=True)
        self.status = DeviceStatus(facts=DeviceFacts(name=name), online=True, registration=relay)

    def close(self) -> None:
        """Free its memory."""
        self._agent.destroy(self._device)

    def install(self, file: bytes) -> None:
        """Write and activate an image, whatever its outputs."""
        results = (
            self._agent.tinymlaas_updater_write(self._device, 0, file, len(file), True),
            self._agent.tinymlaas_updater_activate(self._device, True),
        )
        if any(results):
            raise RuntimeError(f"the agent has refused the image: {results}")

    def go_back(self) -> None:
        """Return to the former module."""
        self._agent.tinymlaas_updater_return(self._device)

    def live(self, until: float) -> bool:
        """Run the inferences up to this time; return whether the agent has news."""
        first = self._done
        self._done = min(int(until // self._period), len(self._rows))
        table = self._table.ctypes, self._table.shape[1], self._rows.ctypes
        return self._agent.live(self._device, *table, first, self._done, self._period)

    def report(self, now: float) -> DeviceStatus:
        """Return what the server knows of it after a report at this time."""
        data = ctypes.create_string_buffer(1024)
        last = self.status
        now = EPOCH + now
        size = self._agent.tinymlaas_updater_report(self._device, bytes(16), 16, data, len(data))
        state = decode_report(data[:size]).state
        reading = tally.decode_counters(state.counters, {})
        facts = DeviceFacts(
            name=last.facts.name,
            core="host",
            version=state.version,
            newest=state.floor,
            on_trial=state.phase == ON_TRIAL,
            module_fault=tuple(Fault)[state.fault],
            fault_version=state.fault_version,
        )
        times = last.seen or now, now
        news = {
            "facts": facts,
            "seen": now,
            "reading": reading,
            "counters": reading and tally.accumulate(last.counters, last.reading, reading, now),
            "comparisons": tally.add_comparison(
                last.comparisons, state.comparison, state.version, times
            ),
        }
        self.status = last.model_copy(update=news)
        return self.status
