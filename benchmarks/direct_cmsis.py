"""Measures the models as direct CMSIS-NN calls: the baseline that `kernels.py` compares ours with.

These are hand-written calls of the public API, without an interpreter: instructions of one
inference in QEMU, measured with gcc 12.2, CMSIS-NN 99f736a, ``-DNDEBUG`` and no error strings.
Instructions are with ``-O2``, code sizes with ``-Os``, which is smaller. The figures are constants
because Arm's sources are not part of this project. If TINYMLAAS_CMSIS_NN_ROOT names them, the table
also has rows for ``cmsis-nn/arm``.
"""

from __future__ import annotations

from dataclasses import dataclass

SOURCE = "direct calls of CMSIS-NN 99f736a, gcc 12.2, -O2 -DNDEBUG"


@dataclass(frozen=True)
class Direct:
    """One model's direct calls on one core, in million instructions.

    Portable kernels may take the share `goal` of them.
    """

    minstr: float
    goal: float


@dataclass(frozen=True)
class Size:
    """Flash and RAM of direct calls on the M4 in bytes: code with -Os, arena and `data`.

    `data` is weights, biases and multipliers.
    """

    code: int
    arena: int
    data: int


# By model and core. The goals are 1 on the M4, 0.8 on the M0+ and 1.25 on the M55. A third of vww's
# channels are dead, so its goals are 14 million on the M4 and 0.6 elsewhere.
DIRECT = {
    "ad_int8": {"m4": Direct(0.580, 1), "m0+": Direct(1.76, 0.8), "m55": Direct(0.147, 1.25)},
    "kws_int8": {"m4": Direct(7.69, 1), "m0+": Direct(29.0, 0.8), "m55": Direct(1.81, 1.25)},
    "ic_int8": {"m4": Direct(29.9, 1), "m0+": Direct(97.5, 0.8), "m55": Direct(4.91, 1.25)},
    "vww_int8": {"m4": Direct(24.1, 0.58), "m0+": Direct(86.9, 0.6), "m55": Direct(6.55, 0.6)},
}
# The goal for vww's data is 60 kB, without its dead channels. Direct calls have 240,952 B.
SIZES = {
    "ad_int8": Size(3_600, 1_280, 270_880),  # direct calls: 768 B, with the output on the input
    "kws_int8": Size(15_200, 16_000, 28_976),
    "ic_int8": Size(15_600, 49_728, 81_432),
    "vww_int8": Size(18_700, 64_512, 60_000),
}
