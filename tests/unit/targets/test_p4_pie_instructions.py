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
# The one bit that Espressif's binutils (riscv-opc_xespv2p2.h) masks beside the operands. LLVM's
# examples of the same instructions for other types have it 0 with `trunc`, and 1 with `sat`.
SATURATION = {"esp.vmulas.s8.qacc.ld.xp": 1 << 8, "esp.vsmulas.s8.qacc.ld.incp": 1 << 23}


def encode_example(line: str, version: int) -> int:
    """Encode a line that may have q3 or `sat`, which the encoder does not allow."""
    plain = line.removesuffix(", sat")
    word = encode_p4_pie(plain.replace("q3", "q1"), version)
    word |= encode_p4_pie(plain.replace("q3", "q2"), version)
    return word if plain == line else word | SATURATION[line.split(maxsplit=1)[0]]


@pytest.mark.parametrize("version", VERSIONS)
def test_every_instruction_has_the_bytes_of_espressifs_assembler(version):
    examples = PUBLISHED[version]
    assert sorted(line.split()[0] for line in examples) == sorted(NAMES)
    words = {line: encode_example(line, version).to_bytes(4, "little").hex() for line in examples}
    assert words == examples


@pytest.mark.parametrize(("version", "match"), [(21, 0x18063BB), (22, 0x100639F)])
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
