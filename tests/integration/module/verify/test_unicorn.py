"""Unicorn against QEMU: the same outputs, counts and cycles, and the same verdicts on faults."""

from __future__ import annotations

import ast
import base64
import json
import re
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from tests.support.models import mlperf
from tests.support.module.exports.kernel_models import RECIPES
from tests.support.optional import needs
from tests.support.project.project import ROOT
from tests.support.toolchain import handwritten_runs
from tests.support.toolchain.handmade import DENSE, INTEGER, LOOP, M4F, NAME, STACK, TARGETS, body
from tests.support.toolchain.handwritten_runs import integer_samples, number
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu
from tinymlaas.contract.errors import ToolNotInstalled, UsageError
from tinymlaas.contract.module.compiler import CompiledLayer
from tinymlaas.contract.module.timing import WORK_PATH
from tinymlaas.module.archive import read_archive
from tinymlaas.module.archive_layout import header_path, library_path
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.verify import avr_chips
from tinymlaas.module.verify.machines import CannotSimulate, machines_for
from tinymlaas.module.verify.run import RunFailed, run_module
from tinymlaas.targets import simulator_choice as choice

needs("unicorn", "standalone")
DIGITS = ROOT / "examples/digits/digits_int8.tflite"
SCRIPT = ROOT / "tinymlaas/module/verify/simulators/unicorn_script.py"
MAX_JUMP_CYCLES = 10  # a mispredicted branch on an M7, and the pair that it breaks up
CORES = TARGETS | {
    "rv32imafc": CapabilityClass(
        core=Core.RV32IMAFC, fpu=Fpu.SINGLE, float_abi=FloatAbi.HARD, memory=M4F.memory
    )
}


@pytest.fixture
def run(cache, monkeypatch):
    def run(simulator, module, core, samples, **more):
        monkeypatch.setenv(choice.VARIABLE, simulator)
        library = module.build(CORES[core])
        return run_module(library, NAME, CORES[core], module.compiled, samples, cache=cache, **more)

    return run


def assert_simulators_agree(monkeypatch, *arguments, **options):
    """Run a module in Unicorn and in QEMU, and compare all that they report."""

    def run_in(simulator):
        monkeypatch.setenv(choice.VARIABLE, simulator)
        return run_module(*arguments, **options)

    ours, theirs = run_in("unicorn"), run_in("qemu")
    assert ours.simulator.startswith("Unicorn 2.")
    assert theirs.simulator.startswith("QEMU")
    assert [[y.tobytes() for y in each] for each in ours.outputs] == [
        [y.tobytes() for y in each] for each in theirs.outputs
    ]
    assert (ours.costs, ours.stack_bytes) == (theirs.costs, theirs.stack_bytes)
    assert ours.machine == theirs.machine
    # Another clock in the harness moves the module's code. So QEMU now gets Unicorn's very ELF.
    in_unicorn = choice.in_unicorn
    monkeypatch.setattr(choice, "in_unicorn", lambda m: replace(m, clock=in_unicorn(m).clock))
    same_program = run_in("unicorn")
    assert same_program.simulator == theirs.simulator
    for in_ours, in_theirs in zip(parts_of(ours), parts_of(same_program), strict=True):
        assert_same_work(in_ours, in_theirs)
    return ours


def parts_of(ran):
    if ran.sample_work is not None:
        return [ran.sample_work.total]
    return [ran.work.total, *(layer.work for layer in ran.work.layers)]


def assert_same_work(ours, theirs):
    """Require equal work, but for the false jumps that QEMU 7.2 shows at the end of a page.

    There it looks at the next Thumb instruction, and tells plugins that the last one is two bytes
    longer (`insn_crosses_page` in its target/arm/translate.c).
    """
    assert ours.instructions == theirs.instructions
    assert (ours.flash.lines, ours.arena_lines) == (theirs.flash.lines, theirs.arena_lines)
    false_jumps = theirs.flash.jumps[0] - ours.flash.jumps[0]
    assert theirs.flash.code_bytes[0] - ours.flash.code_bytes[0] == 2 * false_jumps >= 0
    assert abs(theirs.cycles - ours.cycles) <= MAX_JUMP_CYCLES * false_jumps


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("m7-float", "rv32imc-integer")
@pytest.mark.parametrize("kind", ["integer", "float"])
@pytest.mark.parametrize("core", [c for c in CORES if not re.match("m55|avr|host", c)])
def test_unicorn_and_qemu_agree_on_handmade_modules(core, kind, cache, monkeypatch):
    x = np.linspace(-1, 1, 16, dtype=np.float32).reshape(1, 16)
    module, samples = (DENSE, [[x], [2 * x]]) if kind == "float" else (INTEGER, integer_samples())
    given = module.build(CORES[core]), NAME, CORES[core], module.compiled, samples
    assert_simulators_agree(monkeypatch, *given, cache=cache, layers=(), slow_arena=True)


@pytest.mark.slow
def test_unicorn_and_qemu_agree_on_a_trace_of_every_sample(cache, monkeypatch):
    given = LOOP.build(M4F), NAME, M4F, LOOP.compiled, [number(n) for n in (5, 900, 40)]
    assert_simulators_agree(monkeypatch, *given, cache=cache, trace_all=True)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("toolchain", ["gcc", "zig"])
@pytest.mark.parametrize("model", ["mixed", "real", "kws"])
@pytest.mark.parametrize(
    "board",
    [
        *("rpi-pico", "mps2-an385", "mps2-an386", "mps2-an500", "mps2-an505"),
        *("esp32-c3-devkitm-1", "ch32v307v-evt-r1"),
    ],
)
def test_unicorn_and_qemu_agree_on_each_layer_of_a_model(
    board, model, toolchain, cli, cache, tmp_path, monkeypatch
):
    if model == "kws":
        file, asked = mlperf.FOLDER / "kws_int8.tflite", ["--board", board, "--first", "--json"]
        asked += ["--compiler", "native"]
        if not file.exists():
            pytest.skip(mlperf.MISSING)
    else:
        file, asked = tmp_path / f"{model}.{RECIPES[model].suffix}", RECIPES[model].arguments(board)
        file.write_bytes(RECIPES[model].make())
    monkeypatch.setenv("TINYMLAAS_TOOLCHAIN", toolchain)
    ran = cli("compile", file, *asked, TINYMLAAS_TOOLCHAIN=toolchain, TINYMLAAS_SIMULATOR="unicorn")
    assert ran.status == 0, ran.err
    archive = read_archive((cli.home / ran.json["module"]).read_bytes())
    manifest, members = archive.manifest, archive.members
    assert manifest.verification.simulator.startswith("Unicorn")
    module = SimpleNamespace(
        library=members[library_path(manifest.name)], header=members[header_path(manifest.name)]
    )
    layers = tuple(
        CompiledLayer(**{key: each[key] for key in CompiledLayer.model_fields if key in each})
        for each in json.loads(members[WORK_PATH])["layers"]
    )
    given = module, manifest.name, manifest.target, manifest
    samples = split_samples(decode_golden(members).inputs, 2)
    ours = assert_simulators_agree(monkeypatch, *given, samples, cache=cache, layers=layers)
    assert len(ours.work.layers) == len(layers) > 1


def assembly(text):
    """Return C that runs `text` with r0 at byte 1 of the arena."""
    return f"""register uint8_t *at __asm("r0") = arena + 1;
    __asm volatile(".syntax unified\\n{text}" : "+r"(at) : : "r1", "r2", "r3", "cc", "memory");"""


def test_an_access_in_an_it_block_does_not_change_the_traced_path(cache, monkeypatch):
    """With a hook on memory, Unicorn 2.1.4 by itself runs the next block as if in the IT block."""
    skipped = "cmp r0, #0\\n itt ne\\n ldrbne r1, [r0]\\n cmpne r0, r0\\n b 1f\\n nop\\n"
    loop = "1: movs r2, #9\\n 2: subs r2, #1\\n bne 2b"
    module = body(assembly(f"movs r2, #1\\n {skipped} {loop}"))
    given = module.build(M4F), NAME, M4F, module.compiled, [number(0)]
    assert_simulators_agree(monkeypatch, *given, cache=cache, layers=())


IN_ENTRY = r"(HardFault|trap): .* \(in hand_entry\)"
UNALIGNED = r"HardFault: .* 0x01000000 \(in hand_entry\)"
NO_CODE = r"(HardFault|trap): .* \(at an address with no code\)"
WILD = "*(volatile int *)(uintptr_t)(0xF0000000u + x[0])"
RECURSION = "static int f(int n) { volatile int a[99] = {n}; return n ? f(n + 1) * a[n & 1] : 0; }"
# The core, the statements or module, and the verdict.
FAULTS = {
    "null call": ("m4f", "((void (*)(void))(uintptr_t)x[0])();", "HardFault: .* 0x00020000"),
    "null call on RV32": ("rv32imac", "((void (*)(void))(uintptr_t)x[0])();", NO_CODE),
    "wild jump": ("m3", "((void (*)(void))(uintptr_t)(0x70000001 + x[0]))();", NO_CODE),
    "wild write": ("m4f", f"{WILD} = 1;", IN_ENTRY),
    "wild read": ("m0", f"y[0] = {WILD};", IN_ENTRY),
    "wild write on RV32": ("rv32imac", f"{WILD} = 1;", IN_ENTRY),
    "wild read on RV32": ("rv32imac", f"y[0] = {WILD};", IN_ENTRY),
    "trap": ("m33f", "__builtin_trap();", IN_ENTRY),
    "trap on RV32": ("rv32imac", "__builtin_trap();", IN_ENTRY),
    "breakpoint": ("m4f", assembly("bkpt 1"), IN_ENTRY),
    "unaligned ldr on an M0": ("m0plus", assembly("ldr r1, [r0]"), IN_ENTRY),
    "unaligned ldrd": ("m4f", assembly("ldrd r2, r3, [r0]"), UNALIGNED),
    "unaligned strd": ("m7", assembly("strd r2, r3, [r0], #8"), UNALIGNED),
    "unaligned ldm": ("m3", assembly("ldm r0!, {r2, r3}"), UNALIGNED),
    "unaligned stm.w": ("m33", assembly("stm.w r0, {r2, r3}"), UNALIGNED),
    "unaligned vldr": ("m4f", assembly("vldr s0, [r0]"), UNALIGNED),
    "udiv on an M0": ("m0", assembly(".inst.w 0xfbb1f1f2"), IN_ENTRY),
    "smlabb on an M3": ("m3", assembly(".inst.w 0xfb113002"), IN_ENTRY),
    "a float without an FPU": ("m4", assembly(".inst.w 0xee300a00"), IN_ENTRY),
    "a double on an M4": ("m4f", assembly(".inst.w 0xee300b00"), IN_ENTRY),
    "a float on RV32IMAC": ("rv32imac", '__asm volatile(".word 0x00007053");', IN_ENTRY),
    "a double on RV32IMAFC": ("rv32imafc", '__asm volatile(".word 0x02007053");', IN_ENTRY),
    "deep stack": ("m4f", STACK, "the stack is deeper"),
    "deep stack on RV32": ("rv32imac", STACK, "the stack is deeper"),
    "an error": ("m4f", "return 7;", "invoke returned 0x00000007"),
    "endless loop": ("m4f", 'for (;;) { __asm volatile(""); }', "did not finish on mps2-an386"),
    **{name: ("m4f", *fault) for name, fault in handwritten_runs.FAULTS.items()},
}
_QUICK = ("wild write", "trap on RV32", "unaligned ldrd", "a float without an FPU")


@pytest.mark.parametrize(
    ("fault", "simulator"),
    [
        pytest.param(
            *case, marks=() if case[0] in _QUICK and case[1] == "unicorn" else pytest.mark.slow
        )
        for case in ((fault, simulator) for fault in FAULTS for simulator in ("qemu", "unicorn"))
    ],
)
def test_both_simulators_give_a_planted_fault_the_same_verdict(fault, simulator, run):
    core, module, verdict = FAULTS[fault]
    samples = [number(70_000)] if module is STACK else [number(n) for n in range(7)]
    module = body(module) if isinstance(module, str) else module
    timeout = 2 if fault == "endless loop" else 300
    with pytest.raises(RunFailed, match=verdict):
        run(simulator, module, core, samples, thorough=True, layers=(), timeout=timeout)


@pytest.mark.slow
@pytest.mark.parametrize("core", ["m0", "m4f", "rv32imac"])
def test_unicorn_stops_a_write_to_flash(core, run):
    module = body("*(volatile int *)&table[x[0]] = 1;", "static const int table[2] = {3, 4};")
    with pytest.raises(RunFailed, match=IN_ENTRY):
        run("unicorn", module, core, [number(1)])


@pytest.mark.slow
def test_unicorn_reports_a_stack_that_runs_out_of_the_ram(run):
    with pytest.raises(RunFailed, match="the stack is deeper"):
        run("unicorn", body("y[0] = f(x[0]);", RECURSION), "m0", [number(1)])


@pytest.mark.slow
def test_unicorn_carries_and_resets_state(run):
    samples = [number(n) for n in (1, 2, 3)]
    for sequence, sums in ((True, [1, 3, 6]), (False, [1, 2, 3])):
        ran = run("unicorn", handwritten_runs.summing(), "m4f", samples, sequence=sequence)
        assert handwritten_runs.numbers(ran) == sums


def test_qemu_is_preferred_and_unicorn_is_in_the_digest(monkeypatch):
    monkeypatch.delenv(choice.VARIABLE, raising=False)
    usual = service_digest()
    assert machines_for(M4F)[0].emulator == "qemu-system-arm"
    monkeypatch.setenv(choice.VARIABLE, "qemu")
    assert service_digest() == usual
    monkeypatch.setenv(choice.VARIABLE, "unicorn")
    assert service_digest() != usual
    monkeypatch.setenv(choice.VARIABLE, "renode")
    with pytest.raises(UsageError, match="must be qemu or unicorn, not 'renode'"):
        service_digest()


def test_without_qemu_the_error_says_how_to_go_on(monkeypatch):
    monkeypatch.delenv(choice.VARIABLE, raising=False)
    monkeypatch.setenv("PATH", "")
    assert machines_for(M4F)[0].emulator == "unicorn"
    with_npu = TARGETS["m33"].model_copy(update={"accelerator": "ethos-u65-256"})
    for target, way_on in (
        (TARGETS["m55f"], "cortex-m55: apt-get install qemu-system-arm"),
        (with_npu, "ethos-u65-256: apt-get install qemu-system-arm"),
    ):
        with pytest.raises(CannotSimulate, match=f"Unicorn cannot run {way_on}"):
            machines_for(target)
    monkeypatch.setattr(choice, "unicorn_folder", lambda: None)
    with pytest.raises(ToolNotInstalled, match="apt-get install qemu-system-arm") as caught:
        machines_for(M4F)
    assert "[standalone]" in caught.value.alternatives[0]


def test_unicorn_is_found_once_it_is_installed_as_in_a_running_notebook(monkeypatch):
    installed = choice.unicorn_folder()
    with monkeypatch.context() as before:
        before.setattr(sys, "path", [])
        assert choice.unicorn_folder() is None
    assert choice.unicorn_folder() == installed is not None


def test_a_missing_simavr_is_an_error_although_unicorn_is_installed(monkeypatch):
    """No digest says whether simavr is there, so a stored `built` would outlive its lack."""
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(
        "tinymlaas.module.verify.machines.chips_for", lambda _: avr_chips.simavr_path()
    )
    with pytest.raises(ToolNotInstalled, match="apt-get install simavr"):
        machines_for(TARGETS["avr5"])


@pytest.mark.slow
def test_a_module_for_helium_is_built_where_only_unicorn_simulates(cli):
    asked = ("--board", "mps3-an547", "--compiler", "native", "--first", "--json")
    ran = cli("compile", DIGITS, *asked, TINYMLAAS_SIMULATOR="unicorn")
    assert ran.status == 0, ran.err
    assert read_archive((cli.home / ran.json["module"]).read_bytes()).manifest.verification is None
    assert "Unicorn cannot run cortex-m55: unset TINYMLAAS_SIMULATOR" in ran.out


@pytest.mark.slow
def test_a_module_is_verified_and_run_with_no_tool_on_the_path(cli, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/bwrap").symlink_to("/usr/bin/bwrap")
    bare = {"PATH": str(tmp_path / "bin")}
    ran = cli("compile", DIGITS, "--board", "nucleo-f446re", "--json", **bare)
    assert ran.status == 0, ran.err
    module = cli.home / ran.json["module"]
    verification = read_archive(module.read_bytes()).manifest.verification
    assert verification.numerics.bit_exact
    assert verification.simulator.startswith("Unicorn 2.")
    envelope = json.loads(Path(f"{module}.intoto.jsonl").read_text())
    statement = json.loads(base64.b64decode(envelope["payload"]))
    used = statement["predicate"]["buildDefinition"]["resolvedDependencies"]
    (named,) = (each for each in used if each["name"] == "simulator")
    assert named["annotations"] == {"version": verification.simulator}
    assert "(Unicorn 2." in cli("verify", module, "--rerun", **bare).out
    samples = DIGITS.with_name("test_digits.npz")
    in_unicorn, in_qemu = (cli("run", module, samples, **each) for each in (bare, {}))
    accuracy = [re.findall(r"accuracy.*", each.out) for each in (in_unicorn, in_qemu)]
    assert accuracy[0] == accuracy[1] != []
    assert cli("doctor", "--json", **bare).json["compiles"]


def test_only_the_standalone_script_imports_unicorn_and_it_imports_nothing_of_ours():
    """Unicorn's engine is under the GPL."""
    nodes = [*ast.walk(ast.parse(SCRIPT.read_text()))]
    names = [each.module for each in nodes if isinstance(each, ast.ImportFrom)]
    names += [name.name for each in nodes if isinstance(each, ast.Import) for name in each.names]
    assert {name.partition(".")[0] for name in names} - sys.stdlib_module_names == {"unicorn"}
    imports = re.compile(r"^ *(import|from) (unicorn\b|.*\bunicorn_script\b)", re.MULTILINE)
    folders = ("tinymlaas", "workers", "scheduler", "broker", "storage")
    sources = (path for folder in folders for path in (ROOT / folder).rglob("*.py"))
    assert [path for path in sources if imports.search(path.read_text())] == [SCRIPT]
