"""Modules written by hand, with samples for them and readers of their outputs."""

import numpy as np

from tests.support.toolchain.handmade import body


def numbers(result):
    return [int(y[0]) for (y,) in result.outputs]


def summing(setup="memset(arena + 24, 0, 4);", **more):
    """A module that gives the sum of all its inputs so far."""
    return body(
        "int32_t *sum = (int32_t *)(arena + 24); y[0] = *sum += x[0];",
        f"int32_t hand_setup(uint8_t *arena) {{ {setup} return 0; }}",
        **{"arena": 32, "init": "hand_setup", "stateful": True, **more},
    )


# Byte 8 of the arena is never written. With the first garbage, each gives x.
UNWRITTEN = "float u = *(volatile float *)(arena + 8); "
FAULTS = {
    "a float is added": (UNWRITTEN + "y[0] = x[0] + (1.0f + u != 1.0f);", "reads memory that"),
    "only NaN shows": (UNWRITTEN + "y[0] = x[0] + (u != u);", "held NaNs"),
    "a ReLU hides all but a large one": (UNWRITTEN + "y[0] = x[0] + (u > 1e38f);", "held huge"),
    "equal bytes hide it": ("y[0] = x[0] + arena[8] - arena[9];", "held random bytes"),
    "a read behind the arena": ("y[0] = x[0] + (arena[20] != 0xA5);", "reads memory that"),
    "a sum is never cleared": ("y[0] = x[0] + arena[8]++ - 0xA5;", "after other inferences"),
    "a write behind": ("y[0] = x[0]; arena[20] = 0;", "arena of 20 bytes, at offset 20;"),
    "a write before": ("y[0] = x[0]; arena[-1] = 0;", "arena of 20 bytes, at offset -1;"),
    "a write of the guard's own byte": ("y[0] = x[0]; arena[35] = 0xA5;", "at offset 35;"),
    "a write for the last sample": ("y[0] = x[0]; if (x[0] == 6) arena[21] = 0;", "at offset 21;"),
}


def number(value):
    return [np.array([value], np.int32)]


def integer_samples():
    generator = np.random.default_rng(3)
    return [
        [
            generator.integers(-128, 128, (4, 4), np.int8),
            generator.integers(-5000, 5000, 4, np.int32),
        ]
        for _ in range(7)
    ]
