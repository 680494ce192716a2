"""Runs a detector's exported C on the host, and splices takes into a recording for it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
from scipy.io import wavfile

_PIECE_READINGS = 300
_FIRMWARE = r"""
#include <stdio.h>
#include "net.h"

static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
static net_detector detector;

int main(void) {
  float hop[NET_READINGS][NET_AXES];
  if (net_init(arena) || net_detector_start(&detector)) return 1;
  printf("%f\n", (double)NET_SAMPLE_RATE);
  for (int i = 1; i < NET_CLASSES; i++) printf("%s\t", net_class_name(i));
  puts("");
#if NET_AXES > 1
  for (unsigned i = 0; i < NET_AXES; i++) printf("%s\t", net_axis_name(i));
#endif
  puts("");
  for (long end = NET_READINGS; fread(hop, sizeof hop, 1, stdin); end += NET_READINGS) {
    NET_INPUT0_TYPE *input = net_input(0);
    for (unsigned i = 0; i < NET_READINGS; i++)
      for (unsigned axis = 0; axis < NET_AXES; axis++)
        input[NET_READING_INDEX(i, axis)] = net_quantise_reading(hop[i][axis], axis);
    if (net_invoke()) return 1;
    const int32_t hit = net_detect(&detector, net_output(0));
    if (hit >= 0) printf("%ld\t%s\n", end, net_class_name(hit));
  }
}
"""
Event = tuple[str, int, int]
"""A class, and the readings at which its take starts and ends."""


class Firmware:
    """A program for this machine that knows only an export: its `rate`, `classes` and `axes`."""

    def __init__(self, export: Path) -> None:
        """Build it in the folder NAME-cmake."""
        name = export.name.removesuffix("-cmake")
        main = export / "listen.c"
        main.write_text(_FIRMWARE.replace("net", name).replace("NET", name.upper()))
        self._program = export / "listen"
        sources = [main, *(export / "src").rglob("*.c")]
        flags = ["-O2", f"-I{export / 'include'}", "-lm", "-o", self._program]
        subprocess.run(["gcc", *sources, *flags], check=True)
        rate, classes, axes = self._run(b"")
        self.rate = float(rate[0])
        self.classes = classes[:-1]
        self.axes = axes[:-1]

    def _run(self, readings: bytes) -> list[list[str]]:
        ran = subprocess.run([self._program], input=readings, capture_output=True, check=True)
        return [line.split("\t") for line in ran.stdout.decode().splitlines()]

    def count(self, stream: np.ndarray, events: list[Event]) -> tuple[int, int]:
        """Return how many of the `events` it finds in `stream`, and its false alarms."""
        hits = self._run(stream.astype(np.float32).tobytes())[3:]
        missed = list(events)
        for at, name in hits:
            fitting = [x for x in missed if x[0] == name and x[1] <= int(at) <= x[2] + self.rate]
            if fitting:
                missed.remove(fitting[0])
        found = len(events) - len(missed)
        return found, len(hits) - found


def splice(folder: Path, firmware: Firmware, minutes: float) -> tuple[np.ndarray, list[Event]]:
    """Return a stream of all takes in `folder`, and its events."""
    random = np.random.default_rng(0)
    sounds = sorted(folder.glob("*/*.wav"))
    takes = [(x.parent.name, wavfile.read(x)[1][:, None] / np.float32(32768)) for x in sounds]
    for path in sorted(folder.glob("*/*.csv")):
        headings, *rows = path.read_text().splitlines()
        columns = [headings.split(",").index(each) for each in firmware.axes]
        readings = np.loadtxt(rows, delimiter=",", usecols=columns)
        count = 1 if path.parent.name in firmware.classes else len(rows) // _PIECE_READINGS
        takes += [(path.parent.name, each) for each in np.array_split(readings, max(count, 1))]
    takes = [takes[at] for at in random.permutation(len(takes))]
    spare = 60 * minutes * firmware.rate - sum(len(each) for _, each in takes) if sounds else 0
    pauses = (random.dirichlet(np.ones(len(takes))) * max(spare, 0)).astype(int)
    position = int(5 * firmware.rate)  # a device is on before the first take, and after the last
    pieces = [takes[0][1][:1].repeat(position, axis=0)]
    events = []
    for (name, readings), pause in zip(takes, pauses, strict=True):
        if name in firmware.classes:
            events.append((name, position, position + len(readings)))
        pieces.append(np.pad(readings, ((0, pause), (0, 0))))
        position += len(pieces[-1])
    pieces.append(pieces[-1][-1:].repeat(int(firmware.rate), axis=0))
    return np.concatenate(pieces), events
