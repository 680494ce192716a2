"""The decoder of Xtensa instructions, on what LLVM's assembler makes of their text."""

import re
import subprocess

import pytest

from tinymlaas.contract.device import Core
from tinymlaas.targets import xtensa
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.instructions import Kind
from tinymlaas.targets.pipelines import XtensaLx6, XtensaLx7, count_cycles
from tinymlaas.targets.xtensa_instructions import decode_xtensa

# The text, its kind, and how many of its first registers are written; it reads the others.
EXAMPLES = {
    Kind.LOAD: ["l8ui a3, a4, 9", "l16si a3, a4, 2", "l32i a3, a4, 400", "l32i.n a3, a4, 4"],
    Kind.STORE: ["s8i a3, a4, 9", "s32i.n a3, a4, 4", "ssi f3, a4, 4"],
    Kind.ALU: [
        *("add a2, a3, a4", "addi a2, a3, 99", "addi.n a2, a3, 1", "movi a2, 999", "mov.n a2, a3"),
        *("slli a2, a3, 5", "srai a2, a3, 5", "sext a2, a3, 7", "extui a2, a3, 4, 5"),
        *("max a2, a3, a4", "movi.n a2, 5", "wfr f2, a3", "rfr a2, f3", "neg.s f2, f3"),
    ],
    Kind.MULTIPLY: ["mull a2, a3, a4", "mulsh a2, a3, a4", "mul16s a2, a3, a4"],
    Kind.DIVIDE: ["quos a2, a3, a4"],
    Kind.ACCUMULATE: ["mula.aa.ll a3, a4"],
    Kind.FLOAT: ["add.s f2, f3, f4", "float.s f2, a3, 0"],
    Kind.BRANCH: ["jx a3", "ret.n", "callx0 a3"],
}
_WRITE_NOTHING = (Kind.STORE, Kind.ACCUMULATE, Kind.BRANCH)
# The body of a zero-overhead loop, and the cycles of a turn on the ESP32 and the S3. esp-dsp's
# docs/esp_bm_results.csv has loops with these dependences: its FIR filter takes 4.1 cycles a tap on
# the ESP32, and 64 turns of its int16 dot product take 437 and 307 cycles with their call.
LOOPS = {
    ("lsip f0, a2, 4", "lsip f1, a3, 4", "madd.s f2, f0, f1"): [4, 4],
    (
        "mula.dd.ll.ldinc m3, a3, m0, m2",
        "mula.dd.hh.ldinc m0, a2, m0, m2",
        "mula.dd.ll.ldinc m2, a3, m1, m3",
        "mula.dd.hh.ldinc m1, a2, m1, m3",
    ): [6, 4],
}
# Compiled C that follows a wait of three cycles for a product, and the cycles that it adds.
_WAIT = ("mul.s f0, f1, f1", "add.s f0, f0, f1")
AFTER_A_WAIT = {
    ("lsi f4, a2, 0", "mul.s f4, f4, f4"): 0,
    ("addi a2, a2, 4",) * 5: 2,
    ("ssi f0, a3, 0", "lsi f4, a2, 0"): 4 + 1,
    ("jx a3", "lsi f4, a2, 0"): 2,
    ("lsip f0, a2, 4", "mul.s f4, f4, f4"): 2,  # assembly runs as it is written
}


@pytest.fixture(scope="module")
def decoded(tmp_path_factory):
    if not xtensa.tools_installed():
        pytest.skip("the tools for Xtensa are not installed")
    folder, record = tmp_path_factory.mktemp("xtensa"), record_of(Core("xtensa-lx6"))
    texts = [text for each in (*EXAMPLES.values(), *LOOPS, _WAIT, *AFTER_A_WAIT) for text in each]
    (folder / "a.s").write_text("".join(f".org {4 * n}\n{text}\n" for n, text in enumerate(texts)))
    flags = ["-Xclangas" if word == "-Xclang" else word for word in record.flags]
    for command in (
        [record.tools.compiler, "--target=xtensa", *flags, "-w", "-c", "a.s"],
        [f"{record.tools.prefix}objcopy", "-O", "binary", "-j", ".text", "a.o", "a.bin"],
    ):
        subprocess.run(command, cwd=folder, check=True)
    code = (folder / "a.bin").read_bytes()
    return {text: decode_xtensa(code[4 * n :]) for n, text in enumerate(texts)}


def test_instructions_have_the_kinds_and_registers_of_their_text(decoded):
    for kind, texts in EXAMPLES.items():
        for text in texts:
            found, registers = decoded[text], re.findall(r"\b[af]\d+", text)
            written = 0 if kind in _WRITE_NOTHING else 1
            assert found.kind is kind, text
            assert list(found.writes) == registers[:written], text
            assert text == "ret.n" or sorted(found.reads) == sorted(registers[written:]), text


def test_a_loaded_value_is_late_by_the_depth_of_the_pipeline_only_in_assembly(decoded):
    texts = ("mula.aa.ll a3, a4", "l8ui a3, a4, 9", "add a2, a3, a4")
    code = [(decoded[text], 1, 0) for text in texts]
    assert count_cycles(XtensaLx6, code[1:]) == 2
    assert [count_cycles(core, code) for core in (XtensaLx7, XtensaLx6)] == [4, 5]


def test_a_jump_refills_the_pipeline_at_the_end_of_assembly(decoded):
    jump, product = (decoded["jx a3"], 1, 1), (decoded["mula.aa.ll a3, a4"], 1, 0)
    assert count_cycles(XtensaLx7, [product, jump, jump]) == 1 + 3 + 1


@pytest.mark.parametrize(("body", "cycles"), LOOPS.items())
def test_loop_iteration_stalls_on_the_previous_ones_results(decoded, body, cycles):
    code = [(decoded[text], 1, int(text == body[-1])) for text in body]
    assert [count_cycles(core, code) for core in (XtensaLx6, XtensaLx7)] == cycles


@pytest.mark.parametrize(("texts", "added"), AFTER_A_WAIT.items())
def test_independent_instructions_of_c_fill_a_wait_for_floats(decoded, texts, added):
    code = [(decoded[text], 1, 0) for text in (*_WAIT, *texts)]
    assert count_cycles(XtensaLx7, code) == 5 + added
