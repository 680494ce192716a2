"""The words and the timing of the ESP32-P4's vector instructions."""

import pytest

from tinymlaas.targets.instructions import decode_riscv
from tinymlaas.targets.p4_pie_instructions import NAMES, VERSIONS, disassemble_p4_pie, encode_p4_pie
from tinymlaas.targets.pipelines import Rv32WithFpu, count_cycles

# From the tests of Espressif's LLVM (a07e7ef), llvm/test/MC/RISCV/xespv2p1.s and xespv2p2-valid.s.
PUBLISHED = {
    21: {
        "esp.vld.128.xp q1, a5, a3": "5fc45382",
        "esp.vst.128.xp q1, a4, a0": "5f442392",
        "esp.zero.qacc": "5b020000",
        "esp.vmulas.s8.qacc.ld.xp q1, a1, a3, q5, q0": "ffa651a2",
        "esp.vsmulas.s8.qacc.ld.incp q2, a5, q1, q3, 0": "bbeb832d",
        "esp.st.qacc.l.l.128.ip a3, -736": "3bc4d2a0",
        "esp.st.qacc.l.h.128.ip a2, 784": "3b423280",
        "esp.st.qacc.h.l.128.ip a3, -1072": "3bdab2e0",
        "esp.st.qacc.h.h.128.ip a4, 656": "3b5223c0",
    },
    22: {
        "esp.vld.128.xp q6, a4, a0": "1b7a2340",
        "esp.vst.128.xp q3, a3, a2": "1bee4242",
        "esp.zero.qacc": "1b020000",
        "esp.vmulas.s8.qacc.ld.xp q5, a4, a2, q6, q3, sat": "1f3743ce",
        "esp.vsmulas.s8.qacc.ld.incp q3, a4, q1, q4, 5, sat": "9f6fab31",
        "esp.st.qacc.l.l.128.ip a1, 1776": "1f9ed110",
        "esp.st.qacc.l.h.128.ip a1, 1376": "1f8ca110",
        "esp.st.qacc.h.l.128.ip a1, 1360": "1f8ab118",
        "esp.st.qacc.h.h.128.ip a1, -32": "1f9ce11c",
    },
}
# Espressif's binutils-gdb. MATCH and MASK are from include/opcode/esp/: espv2p1/riscv-opc.h
# (a1893281) and riscv-opc_xespv2p2.h (bf3d84d4).
MATCH_AND_MASK = {
    "esp.vld.128.xp": {21: (0x8200405F, 0xFF0863FF), 22: (0x4000621B, 0xFF0863FF)},
    "esp.vst.128.xp": {21: (0x9200405F, 0xFF0863FF), 22: (0x4200621B, 0xFF0863FF)},
    "esp.zero.qacc": {21: (0x25B, 0xFFFFFFFF), 22: (0x21B, 0xFFFFFFFF)},
    "esp.vmulas.s8.qacc.ld.xp": {21: (0x20022FF, 0x30863FF), 22: (0x200221F, 0x30862FF)},
    "esp.vsmulas.s8.qacc.ld.incp": {21: (0x18063BB, 0x38063FF), 22: (0x100639F, 0x30063FF)},
    "esp.st.qacc.l.l.128.ip": {21: (0xA000403B, 0xFF0861FF), 22: (0x1010001F, 0xFB1861FF)},
    "esp.st.qacc.l.h.128.ip": {21: (0x8000403B, 0xFF0861FF), 22: (0x1000001F, 0xFB1861FF)},
    "esp.st.qacc.h.l.128.ip": {21: (0xE000403B, 0xFF0861FF), 22: (0x1810001F, 0xFB1861FF)},
    "esp.st.qacc.h.h.128.ip": {21: (0xC000403B, 0xFF0861FF), 22: (0x1800001F, 0xFB1861FF)},
}
# What its assembler adds if the optional operand is left out, as esp-dl and esp-nn do: SAT_16 and
# SAT_10 in opcodes/esp/latest/riscv-opc.c and include/opcode/esp/latest/riscv.h (7091acda).
DEFAULT_BITS = {
    ("esp.vmulas.s8.qacc.ld.xp", 22): 1 << 8,
    ("esp.vsmulas.s8.qacc.ld.incp", 22): 1 << 23,
}
# The fields of that riscv.h, without the bits of integer registers above a5. In 2.1, the step of a
# store has the bits that its mask leaves.
QU, QX, QY, LANE = 7 << 10, 7 << 29, 7 << 26, 15 << 19
RS1, RS2 = 7 << 15, 7 << 20
HIGH_RS1, HIGH_RS2 = 1 << 18, 1 << 23
STEP = {21: 15 << 9 | 15 << 20, 22: 15 << 9 | 7 << 21 | 1 << 26}


def find_operand_bits(name: str, version: int) -> tuple[int, int]:
    """Return the bits that our operands may set, and those that only higher registers have."""
    if name.startswith("esp.st.qacc"):
        return RS1 | STEP[version], HIGH_RS1
    return {
        "esp.zero.qacc": (0, 0),
        "esp.vld.128.xp": (QU | RS1 | RS2, HIGH_RS1 | HIGH_RS2),
        "esp.vst.128.xp": (QU | RS1 | RS2, HIGH_RS1 | HIGH_RS2),
        "esp.vmulas.s8.qacc.ld.xp": (QU | RS1 | RS2 | QX | QY, HIGH_RS1 | HIGH_RS2),
        "esp.vsmulas.s8.qacc.ld.incp": (QU | RS1 | QX | QY | LANE, HIGH_RS1),
    }[name]


def encode_example(line: str, version: int) -> int:
    """Encode a line that may have q3 or `sat`, which the encoder does not allow."""
    plain = line.removesuffix(", sat")
    word = encode_p4_pie(plain.replace("q3", "q1"), version)
    return word | encode_p4_pie(plain.replace("q3", "q2"), version)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("name", NAMES)
def test_each_bit_is_an_operand_or_what_espressifs_assembler_writes(name, version):
    match, mask = MATCH_AND_MASK[name][version]
    default_bits = DEFAULT_BITS.get((name, version), 0)
    operand_bits, high_register_bits = find_operand_bits(name, version)
    # No bit is left for a further optional operand.
    assert mask + default_bits + operand_bits + high_register_bits == 0xFFFFFFFF
    (line,) = (line for line in PUBLISHED[version] if line.split()[0] == name)
    assert encode_example(line, version) & ~operand_bits == match | default_bits


def test_the_decoder_finds_the_products_of_earlier_modules_which_do_not_saturate():
    for name, version in DEFAULT_BITS:
        match, _ = MATCH_AND_MASK[name][version]
        assert disassemble_p4_pie(match)[0] == name


@pytest.mark.parametrize("version", VERSIONS)
def test_every_instruction_has_the_bytes_of_espressifs_assembler(version):
    examples = PUBLISHED[version]
    assert sorted(line.split()[0] for line in examples) == sorted(NAMES)
    words = {line: encode_example(line, version).to_bytes(4, "little").hex() for line in examples}
    assert words == examples


@pytest.mark.parametrize(("version", "match"), [(21, 0x18063BB), (22, 0x100639F | 1 << 23)])
def test_each_bit_of_the_lane_is_where_binutils_has_it(version, match):
    """One example leaves this open. See ENCODE_ESP_SELECT_16_2, and the instruction's MATCH."""
    for lane in range(16):
        line = f"esp.vsmulas.s8.qacc.ld.incp q0, a0, q0, q0, {lane}"
        assert encode_p4_pie(line, version) == match | lane << 19 | (10 & 7) << 15


@pytest.mark.parametrize("version", VERSIONS)
def test_the_decoder_finds_each_instruction(version):
    for example in PUBLISHED[version]:
        line = example.removesuffix(", sat").replace("q3", "q7")
        name, _, operands = line.partition(" ")
        assert disassemble_p4_pie(encode_p4_pie(line, version)) == (name, operands.replace(" ", ""))
    assert disassemble_p4_pie(0x00150513) is None  # addi a0, a0, 1


@pytest.mark.parametrize(
    "line",
    ["esp.vld.128.xp q3, a0, a1", "esp.vld.128.xp q0, t0, a1", "esp.st.qacc.l.l.128.ip a0, 8"],
)
def test_an_operand_that_does_not_fit_or_that_esp_idf_does_not_save_is_refused(line):
    with pytest.raises(ValueError, match="not allowed"):
        encode_p4_pie(line, 22)


def test_a_vector_dot_product_takes_the_cycles_measured_on_an_esp32_p4():
    """esp-dsp's docs/esp_bm_results.csv (3c8ac0f) has 208 cycles for dsps_dotprod_s16 of 256.

    Its loop runs 32 times. The 22 instructions around it are not traced here.
    """
    loop = [
        ("esp.vld.128.ip", "q1,t4,16"),
        ("esp.vmulas.s16.xacc.ld.ip", "q0,t3,16,q0,q1"),
        ("add", "t5,t5,-1"),
        ("bgtz", "t5,10"),
    ]
    *body, branch = (decode_riscv(name, operands, 4) for name, operands in loop)
    traced = [*((each, 32, 0) for each in body), (branch, 32, 31)]
    assert count_cycles(Rv32WithFpu, traced) + 22 == pytest.approx(208, rel=0.05)
