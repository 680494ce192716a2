"""Lists the lowest published cycle counts of the MLPerf Tiny models, measured on real chips.

Each is the board's clock over the median throughput in ``results.txt`` of the closed division in
github.com/mlcommons/tiny_results_v1.1 to v1.4; of results that are equal to three digits, the
first is named. The engines are closed, so they are not rebuilt.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.device import Timing

MODELS = ("kws_int8", "ic_int8", "vww_int8", "ad_int8")


@dataclass(frozen=True)
class Published:
    """Million cycles for `MODELS` on `board`. `timing` is its flash's, if no profile has that."""

    board: str
    engines: str
    mcycles: tuple[float, ...]
    timing: Timing | None = None


_L4R5 = (5.18, 19.8, 10.7, 0.486)
_L4R5_ENGINES = "ST in v1.2, with one bank; ad: Plumerai in v1.1, who do not say how many banks"
BEST = {
    "m0+": Published(
        "NUCLEO-G0B1RE",
        "Bosch in v1.2",
        (30.4, 97.4, 90.5, 2.62),
        Timing(wait_states=2, code_cache_bytes=16, prefetch=True),  # RM0444
    ),
    "m4": Published("NUCLEO-L4R5ZI", _L4R5_ENGINES, _L4R5),
    "m4/1": Published(
        "NUCLEO-L4R5ZI with one bank of flash",
        _L4R5_ENGINES,
        _L4R5,
        # closed/STMicroelectronics/code/README.md clears the option bit DBANK.
        Timing(wait_states=5, line_bytes=16, code_cache_bytes=1024, data_cache_bytes=256),
    ),
    "m33": Published(
        "NUCLEO-U575ZI-Q",
        "kws: ST in v1.3; ic: Plumerai in v1.1; vww: ST in v1.2; ad: Bosch in v1.2",
        (4.64, 16.7, 9.48, 0.495),
    ),
    "m7": Published(
        "NUCLEO-H7A3ZI-Q",
        "ST in v1.2; ad: Bosch in v1.2, with the weights in RAM",
        (3.17, 11.4, 6.67, 0.303),
    ),
}

# Chips with the same core and a vendor's accelerator, which no module of ours uses.
ACCELERATED = {
    "m33": (
        Published("NUCLEO-U3C5ZI-Q", "ST in v1.4, signal processor", (1.59, 4.80, 3.56, 0.358)),
        Published(
            "xG24-EK2703A", "DeepGate in v1.4, matrix vector processor", (2.72, 9.35, 8.64, 0.234)
        ),
    ),
}
