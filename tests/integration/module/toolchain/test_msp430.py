"""The run-time library for MSP430 against numpy, and what mspdebug reports of a run."""

import numpy as np
import pytest

from tests.support.toolchain.handmade import MSP430, NAME, Handmade, compiled, tensor
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.verify.run import RunFailed, run_module

COUNT = 144
RNG = np.random.default_rng(0)


def module(body, inputs=(), outputs=()):
    source = f"#include <stdint.h>\nint32_t hand_entry(uint8_t *arena) {{ {body} return 0; }}\n"
    return Handmade(source, compiled(inputs, outputs, 48 * COUNT))


def run(made, samples, cache):
    return run_module(made.build(MSP430), NAME, MSP430, made.compiled, samples, cache=cache)


def computed(ctype, expressions, pairs, cache):
    """Return [expression, sample, element] for `pairs` [2, sample, element] of `a` and `b`."""
    stores = "".join(f"v[{2 + n}][i] = {each};" for n, each in enumerate(expressions))
    body = f"{ctype} (*v)[{COUNT}] = (void *)arena; for (int i = 0; i < {COUNT}; i++)"
    body += f"{{ volatile {ctype} a = v[0][i], b = v[1][i]; {stores} }}"
    kind = DType(pairs.dtype.name)
    sides = (
        (tensor("x", (2, COUNT), kind, 0),),
        (tensor("y", (len(expressions), COUNT), kind, 8 * COUNT),),
    )
    ran = run(module(body, *sides), [[each] for each in pairs.swapaxes(0, 1)], cache)
    return np.stack([y for (y,) in ran.outputs], axis=1)


def test_msp430_float_arithmetic_follows_ieee_754(cache):
    edges = [0.0, -0.0, 1, -1, 1 + 2**-23, 2**-24, 1e-45, 1.2e-38, 3.4e38, np.inf, -np.inf, np.nan]
    anything = RNG.integers(0, 1 << 32, (2, 6, COUNT), np.uint32).view("f4")
    parts = (
        np.float32(np.meshgrid(edges, edges)).reshape(2, 1, -1),
        anything,
        RNG.normal(0, 50, (2, 6, COUNT)).astype("f4"),
    )
    a, b = pairs = np.concatenate(parts, axis=1)
    got = computed("float", ["a + b", "a - b", "a * b", "a / b", "a < b", "a == b"], pairs, cache)
    with np.errstate(all="ignore"):
        wanted = np.float32([a + b, a - b, a * b, a / b, a < b, a == b])
    np.testing.assert_array_equal(got, wanted)
    assert (np.signbit(got) == np.signbit(wanted))[wanted == 0].all()


def test_msp430_integer_arithmetic_matches_numpy(cache):
    pairs = (
        RNG.integers(-(1 << 30), 1 << 30, (2, 3, COUNT)) >> RNG.integers(0, 30, (2, 3, COUNT)) | 1
    )
    a, b = pairs
    wanted = {
        "(uint32_t)a * b": a * b,
        "a / b": np.trunc(a / b),
        "a % b": np.fmod(a, b),
        "(uint32_t)a / b": np.uint32(a) // np.uint32(b),
        "(int16_t)a / (int16_t)b": np.trunc(np.int16(a) / np.int16(b)),
        "a >> (b & 31)": a >> (b & 31),
        "(uint32_t)a >> (b & 31)": np.uint32(a) >> (b & 31),
        "(uint32_t)a << (b & 31)": a << (b & 31),
        "(int64_t)a * b >> (b & 63)": a * b >> (b & 63),
        "(float)a": np.float32(a),
    }
    got = computed("int32_t", wanted, np.int32(pairs), cache)
    for (expression, values), found in zip(wanted.items(), got, strict=True):
        np.testing.assert_array_equal(found, np.int64(values).astype("i4"), expression)


def test_msp430_converts_between_floats_and_64_bit_integers(cache):
    shape = (2, 3, COUNT)
    pairs = np.int32(RNG.integers(-(1 << 30), 1 << 30, shape) >> RNG.integers(0, 30, shape))
    product = np.int64(pairs[0]) * pairs[1]
    rounded = np.int64(np.float32(product))
    unsigned_float = np.float32(product.view("u8"))
    results = {
        "(int64_t)(float)((int64_t)a * b)": rounded,
        "(int64_t)((float)a / 8)": np.int64(np.float32(pairs[0]) / 8),
        "(uint64_t)((float)(uint64_t)((int64_t)a * b) / 2)": np.uint64(unsigned_float / 2),
    }
    halves = [f"(int32_t)({expression} >> {shift})" for expression in results for shift in (0, 32)]
    expected = [values >> shift for values in results.values() for shift in (0, 32)]
    np.testing.assert_array_equal(
        computed("int32_t", halves, pairs, cache), [values.astype("i4") for values in expected]
    )


def test_instructions_and_bytes_are_counted_exactly(cache):
    few, more = (module('__asm volatile("nop");' * count) for count in (1, 101))
    assert run(more, [[]], cache).instructions - run(few, [[]], cache).instructions == 100
    sizes = [link(each.build(MSP430), NAME, MSP430, cache=cache).code_bytes for each in (few, more)]
    assert sizes[1] - sizes[0] == 200


def test_msp430_cycle_counts_match_the_manual(cache):
    loop = "mov #20000, r15\\n1: push r15\\n pop r14\\n dec r15\\n jnz 1b"
    work = run(module(f'__asm volatile("{loop}" : : : "r14", "r15");'), [[]], cache).work.total
    assert work.cycles == pytest.approx(20_000 * (3 + 2 + 1 + 2), rel=0.015)
    assert work.level == "modelled"


@pytest.mark.parametrize(
    ("body", "reason"),
    [("return 7;", "invoke returned 0x00000007"), ('__asm volatile(".short 0");', "crashed")],
)
def test_msp430_run_failure_is_reported(body, reason, cache):
    with pytest.raises(RunFailed, match=reason):
        run(module(body), [[]], cache)
