"""The cases of all operators, and the cores on which they run."""

from __future__ import annotations

from tests.support.compiler.operators import (
    random_pools_and_sums,
    random_single_input_operators,
    random_state,
    random_weighted_operators,
)
from tests.support.compiler.operators.random_cases import Case
from tests.support.compiler.operators.simulate import CORES
from tinymlaas.contract.device import CapabilityClass, Core

TARGETS = {
    "avr": CapabilityClass(core=Core.AVR, cpu="atmega2560"),
    **{name: CORES[name] for name in ("m0+", "m4", "m55", "rv32")},
}
CASES: list[Case] = [
    random_weighted_operators.conv,
    random_weighted_operators.depthwise,
    random_weighted_operators.dense,
    *random_pools_and_sums.CASES,
    *random_single_input_operators.CASES,
    random_state.svdf,
    random_state.lstm,
    random_state.variable,
]
