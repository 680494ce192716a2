"""exp, the logistic and tanh in integer arithmetic, against NumPy in float64.

The C is plain, so this machine runs it, with a trap for undefined behaviour.
"""

from __future__ import annotations

import ctypes

import numpy as np
import pytest

from tests.support import libraries
from tinymlaas.compiler.kernels.common.library import inline_library_files

EXACT = {
    "exp": np.exp,
    "logistic": lambda x: 1 / (1 + np.exp(-x)),
    "tanh": np.tanh,
    "expm1": np.expm1,
}
FLAGS = ("-O1", "-std=c11", "-Wall", "-Wextra", "-Wconversion", "-Werror", "-DNN_INTEGER_FUNCTIONS")
TRAPS = ("-fsanitize=undefined", "-fsanitize-undefined-trap-on-error")


@pytest.fixture(scope="module", params=[(), ("-D__ARM_ARCH_ISA_THUMB=1",)], ids=["long", "halves"])
def library(request, tmp_path_factory):
    text, headers = inline_library_files(["nn_functions_f32.h"])
    loops = (
        f"void {name}_of(float *x, int n) {{ while (n--) x[n] = nn_{name}(x[n]); }}\n"
        for name in EXACT
    )
    source = tmp_path_factory.mktemp("functions") / "functions.c"
    source.write_text("".join(f"#include {each}\n" for each in headers) + text + "".join(loops))
    return libraries.load(source, [*FLAGS, *TRAPS, *request.param])


def inputs() -> np.ndarray:
    """Return floats of every exponent, those beside each power of two, and many ordinary ones."""
    rng = np.random.default_rng(0)
    edges = (np.arange(512, dtype=np.int64) << 23)[:, None] + np.arange(-2, 3)
    bits = np.concatenate([edges.ravel(), rng.integers(0, 1 << 32, 100_000)]).astype(np.uint32)
    ordinary = rng.uniform(-1, 1, 300_000) * rng.choice([0.6, 4, 20, 110], 300_000)
    return np.concatenate([bits.view(np.float32), ordinary.astype(np.float32)])


@pytest.mark.parametrize("name", EXACT)
def test_integer_function_is_within_a_few_units_of_the_last_place(name, library):
    x = inputs()
    with np.errstate(all="ignore"):
        x = x[~(x > 0)] if name == "expm1" else x  # as ELU uses it
        exact = EXACT[name](x.astype(np.float64))
        exact[exact > np.finfo(np.float32).max] = np.inf
    got = x.copy()
    getattr(library, f"{name}_of")(ctypes.c_void_p(got.ctypes.data), len(got))
    np.testing.assert_allclose(got, exact, rtol=4e-7, atol=2.0**-149, equal_nan=True)
