"""The bytes and the timing of the ESP32-S3's vector instructions."""

from itertools import product

import pytest

from tinymlaas.targets.pie_instructions import NAMES, encode_pie
from tinymlaas.targets.pipelines import XtensaLx7, count_cycles
from tinymlaas.targets.xtensa_instructions import decode_xtensa

# From the tests of Espressif's LLVM: llvm/test/MC/Xtensa/xtensa-esp32s3-valid.s.
PUBLISHED = {
    "ee.ld.128.usar.xp q1, a9, a7": "94878d",
    "ee.ld.accx.ip a2, 720": "245a0e",
    "ee.ld.qacc_h.h.32.ip a6, -292": "64375e",
    "ee.ld.qacc_h.l.128.ip a14, 96": "e40606",
    "ee.ld.qacc_l.h.32.ip a0, -184": "045256",
    "ee.ld.qacc_l.l.128.ip a5, -352": "546a40",
    "ee.ldxq.32 q2, q6, a11, 2, 1": "bf8df2e1",
    "ee.orq q1, q5, q3": "b4f4cd",
    "ee.src.q q6, q7, q5": "64f3ec",
    "ee.srcmb.s16.qacc q3, a7, 0": "74f2dd",
    "ee.srcmb.s8.qacc q4, a1, 0": "147aed",  # there with a last operand of 1, which is bit 10
    "ee.st.accx.ip a10, 24": "a40302",
    "ee.srs.accx a12, a1, 0": "141c7e",
    "ee.st.qacc_h.h.32.ip a14, 380": "e45f12",
    "ee.st.qacc_h.l.128.ip a7, -624": "74594d",
    "ee.st.qacc_l.h.32.ip a10, -20": "a47b5d",
    "ee.st.qacc_l.l.128.ip a4, 1936": "44790c",
    "ee.vadds.s16 q5, q1, q4": "64c1ae",
    "ee.vadds.s32 q3, q5, q2": "74959e",
    "ee.vcmp.lt.s16 q3, q7, q0": "f4879e",
    "ee.vcmp.lt.s8 q7, q1, q6": "14f1be",
    "ee.vld.128.ip q3, a14, 1248": "e4ce93",
    "ee.vld.128.xp q5, a10, a12": "a4acad",
    "ee.vld.h.64.xp q7, a4, a8": "44e8bd",
    "ee.vmax.s16 q2, q5, q6": "24759e",
    "ee.vmax.s8 q4, q1, q6": "4471ae",
    "ee.vmin.s8 q7, q6, q0": "74a6be",
    "ee.vmin.s16 q6, q2, q5": "546abe",
    "ee.vmulas.s16.accx.ld.ip q7, a7, -16, q2, q0": "7e8f08ff",
    "ee.vmulas.s16.qacc q0, q6": "84701a",
    "ee.vmulas.s16.qacc.ld.ip q7, a7, -64, q7, q7": "7ffc89ff",
    "ee.vmulas.s8.accx.ld.ip q2, a8, 80, q3, q0": "8ec502f1",
    "ee.vsmulas.s8.qacc q3, q6, 3": "54d38e",
    # The next four are spelt by the fields in Espressif's xtensa-overlays (xtensa-modules.c).
    "ee.vmulas.s8.qacc q1, q6": "c4711a",
    "ee.vmulas.s8.qacc.ld.ip q5, a10, -16, q0, q0": "ae0f0bfe",
    "ee.vmulas.s8.accx.ld.xp q2, a8, a5, q3, q0": "8ec512f1",
    "ee.vsmulas.s8.qacc.ld.incp q1, a8, q1, q1, 13": "8e4cbee0",
    "ee.vst.128.ip q3, a6, -816": "64cdda",
    "ee.vst.128.xp q6, a12, a14": "c47ebd",
    "ee.vst.l.64.xp q0, a13, a6": "d446cd",
    "ee.vunzip.16 q6, q5": "84e3ec",
    "ee.vunzip.8 q5, q1": "a4d3cc",
    "ee.vzip.16 q2, q0": "b423cc",
    "ee.vzip.8 q4, q5": "d4c3ec",
    "ee.xorq q1, q3, q4": "54b9cd",
    "ee.zero.accx": "040825",
    "ee.zero.q q0": "a47fcd",
    "ee.zero.qacc": "440825",
}


def test_every_instruction_has_the_bytes_of_espressifs_assembler():
    assert sorted(line.split()[0] for line in PUBLISHED) == sorted(NAMES)
    assert {line: encode_pie(line).hex() for line in PUBLISHED} == PUBLISHED


# One example leaves the order of an operand's bits open. The next two tests spell each word from
# bit 31 down, by the definitions EE_LDXQ_32 and EE_VMULAS_S16_ACCX_LD_IP of LLVM's Xtensa back end.
def test_each_operand_bit_of_an_indexed_load_is_where_llvm_has_it():
    for to, indices, base, lane, index in product(*[(1, 2, 4)] * 3, range(4), range(8)):
        s, n, i = f"{indices:03b}", f"{lane:02b}", f"{index:03b}"
        word = f"1110000{n[0]}{i[2]}111{n[1]}{to:03b}{s[1:]}{i[:2]}1101{base:04b}111{s[0]}"
        line = f"ee.ldxq.32 q{to}, q{indices}, a{base}, {lane}, {index}"
        assert encode_pie(line) == int(word, 2).to_bytes(4, "little"), line


def test_each_operand_bit_of_a_product_of_int16_is_where_llvm_has_it():
    for to, base, first, second, step in product(*[(1, 2, 4)] * 4, (1, 2, 4, 8, 16, -32)):
        u, x, y, i = f"{to:03b}", f"{first:03b}", f"{second:03b}", f"{step % 64:06b}"
        word = f"1111{i[:2]}{u[:2]}{y[2]}000{u[2]}000{x[1:]}{y[:2]}{i[2:]}{base:04b}111{x[0]}"
        line = f"ee.vmulas.s16.accx.ld.ip q{to}, a{base}, {16 * step}, q{first}, q{second}"
        assert encode_pie(line) == int(word, 2).to_bytes(4, "little"), line


def test_the_decoder_finds_each_name_and_size():
    for line, code in PUBLISHED.items():
        found = decode_xtensa(bytes.fromhex(code) + b"\xff")
        assert (found.name, found.size) == (line.split()[0], len(code) // 2)


@pytest.mark.parametrize("operands", ["q8, a2, 16", "q0, a2, 8", "q0, a2, 2048", "q0, a2, -2064"])
def test_an_operand_that_does_not_fit_is_refused(operands):
    with pytest.raises(ValueError, match="out of range"):
        encode_pie(f"ee.vld.128.ip {operands}")


@pytest.mark.parametrize(
    ("first", "second", "cycles"),
    [
        ("ee.vld.128.ip q0, a2, 16", "ee.vmulas.s16.qacc q0, q1", 3),
        ("ee.vld.128.ip q0, a2, 16", "ee.vld.128.ip q1, a2, 16", 2),
        ("ee.vmulas.s16.qacc q0, q1", "ee.vmulas.s16.qacc q0, q1", 2),
        ("ee.vmulas.s16.qacc q0, q1", "ee.srcmb.s16.qacc q3, a7, 0", 3),
        ("ee.vadds.s16 q0, q1, q2", "ee.vmax.s16 q0, q0, q3", 2),
    ],
)
def test_an_instruction_waits_as_in_the_manuals_table_of_pipeline_stages(first, second, cycles):
    code = [(decode_xtensa(encode_pie(line)), 1, 0) for line in (first, second)]
    assert count_cycles(XtensaLx7, code) == cycles
