"""What an image has in the place of libm and libgcc: its numbers, and that it holds no address."""

from __future__ import annotations

import ctypes
import ctypes.util
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.image import linking
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.tvm.c_expression import _MATH

FOLDER = Path(linking.__file__).parent
OF_TWO = {"atan2", "copysign", "fmod", "hypot", "nextafter", "pow"}
EXACT = {"ceil", "copysign", "fabs", "floor", "fmod", "nearbyint", "nextafter", "rint", "round"}
EXACT |= {"sqrt", "trunc"}
NAMES = sorted(_MATH - {"ldexp"})
_LOOPS = """
#define EACH(name, T) void name(T (*f)(T, T), T *x, T *y, T *z, long n) { \
    while (n--) z[n] = f(x[n], y[n]); }
EACH(each_float32, float) EACH(each_float64, double)
EACH(each_uint32, unsigned) EACH(each_uint64, unsigned long)
"""


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> ctypes.CDLL:
    """The sources built for this machine, with the square root of a core that has no FPU."""
    folder = tmp_path_factory.mktemp("math")
    (folder / "loops.c").write_text(_LOOPS)
    more = (FOLDER / "more_math.c").read_text().replace("#define HAS_DOUBLE_ROOT", "")
    (folder / "more.c").write_text(more)
    sources = ["loops.c", "more.c", FOLDER / "math.c", FOLDER / "soft_float.c"]
    flags = ["-O1", "-Wall", "-Werror", "-fno-builtin", "-ffp-contract=off", "-Wl,-Bsymbolic"]
    command = ["gcc", "-shared", "-fPIC", *flags, *sources, "-o", "ours.so"]
    subprocess.run(command, cwd=folder, check=True)
    return ctypes.CDLL(str(folder / "ours.so"))


def numbers(dtype: type, seed: int, count: int = 20_000) -> np.ndarray:
    """Any bits, ordinary sizes, integers and halves, and every pair of special values."""
    chance, info = np.random.default_rng(seed), np.finfo(dtype)
    special = [0.0, 0.5, 1.0, 2.0, 3.0, np.inf, np.nan, info.max, info.smallest_subnormal]
    special = np.array([*special, *np.negative(special)], dtype)
    parts = [
        np.frombuffer(chance.bytes(count * info.bits // 8), dtype),
        *(chance.uniform(-size, size, count) for size in (1.1, 6, 100)),
        chance.integers(-40, 40, count) / 2,
        (np.tile if seed % 2 else np.repeat)(special, len(special)),
    ]
    found = np.concatenate(parts, dtype=dtype)
    return np.where(np.isnan(found), dtype(np.nan), found)  # none that signals


def applied(loops: ctypes.CDLL, function: object, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    result = np.empty_like(x)
    pointers = (ctypes.c_void_p(each.ctypes.data) for each in (x, y, result))
    getattr(loops, f"each_{x.dtype}")(function, *pointers, ctypes.c_long(x.size))
    return result


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_every_function_that_a_module_may_call_agrees_with_glibc(
    ours: ctypes.CDLL, dtype: type
) -> None:
    glibc, wrong = ctypes.CDLL(ctypes.util.find_library("m")), {}
    x, y = numbers(dtype, 1), numbers(dtype, 2)
    for name in NAMES:
        own = name + "f" * (dtype is np.float32)
        found = applied(ours, getattr(ours, own), x, y)
        if name in EXACT:
            true = applied(ours, getattr(glibc, own), x, y)
        else:
            true = applied(ours, getattr(glibc, name), x.astype("f8"), y.astype("f8"))
        near = true.astype(dtype)
        units = 0 if name in EXACT else 2 if dtype is np.float32 else 24
        if own == "pow":  # the logarithm's rounding grows with the result's exponent
            units = 24 + 4 * np.abs(np.log2(np.abs(true)))
        right = (found == near) | (np.isnan(found) & np.isnan(true))
        right |= np.abs(found - true) <= units * np.abs(np.spacing(near)).astype("f8")
        right |= (np.abs(near) == np.finfo(dtype).max) & (np.abs(found / near - 1) < 1e-12)
        if not right.all():
            at = np.flatnonzero(~right)[0]
            wrong[own] = (int((~right).sum()), x[at], y[at], found[at], true[at])
    assert not wrong


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize(("dtype", "letter"), [(np.float32, "f"), (np.float64, "d")])
def test_soft_float_multiply_and_divide_are_bit_exact(
    ours: ctypes.CDLL, dtype: type, letter: str
) -> None:
    x, y = numbers(dtype, 3, 200_000), numbers(dtype, 4, 200_000)
    bits = f"u{x.itemsize}"
    for name, true in (("mul", x * y), ("div", x / y)):
        function = getattr(ours, f"__aeabi_{letter}{name}")
        found = applied(ours, function, x.view(bits), y.view(bits))
        assert ((found == true.view(bits)) | np.isnan(true) & np.isnan(found.view(dtype))).all()


BOARDS = ["rpi-pico", "nucleo-f103rb", "nucleo-l4r5zi", "nucleo-h743zi", "lpc55s69-evk"]
BOARDS += ["mps3-an547", "hifive1-revb", "esp32-c3-devkitm-1", "host"]


@pytest.mark.wide("rpi-pico")
@pytest.mark.parametrize("board", BOARDS)
def test_math_functions_link_position_independently(
    board: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = ["#include <math.h>", "#include <stdint.h>", "#include <string.h>"]
    lines.append("void all(volatile float *f, volatile double *d, volatile int64_t *i, char *c) {")
    for v, suffix in (("f", "f"), ("d", "")):
        lines += [f"*{v} = {n}{suffix}(*{v}{f', *{v}' * (n in OF_TWO)});" for n in NAMES]
        lines += [f"*{v} = *{v} {sign} *{v};" for sign in ("+", "-", "*", "/", "<", ">=", "==")]
        for kind in ("int32_t", "uint32_t", "int64_t", "uint64_t"):
            lines.append(f"*{v} = ({kind})*i; *i = ({kind})*{v};")
            lines.append(f"*i = ({kind})*i / ({kind})*i; *i = ({kind})*i % ({kind})*i << *i;")
        lines.append(f"*{v} = ldexp{suffix}(*{v}, *i);")
    lines.append(
        "*f = *d; *d = *f; memcpy(c, c + 9, *i); memmove(c, c + 1, *i); memset(c, 1, *i);}"
    )
    target = catalog.get(board).capability_class()
    flags = (*toolchain_for(target.core).cflags(target), "-O2")
    monkeypatch.chdir(tmp_path)
    files = {"all.c": "\n".join(lines).encode()}
    linked = linking.link(linking.ImageRecipe(target.core, files, ("all.c",), flags, ("all",)))
    assert len(linked.content) > 5000
