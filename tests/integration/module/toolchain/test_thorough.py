"""A thorough run, on modules written by hand with one fault each; and modules that keep state."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.toolchain.handmade import (
    HOST,
    LOOP,
    M4F,
    MSP430,
    NAME,
    STACK,
    TARGETS,
    Handmade,
    body,
    compiled,
    tensor,
)
from tests.support.toolchain.handwritten_runs import FAULTS, numbers, summing
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.progress import report_inputs_to
from tinymlaas.contract.tensors import DType
from tinymlaas.module.verify import run_progress
from tinymlaas.module.verify.run import RunFailed, run_module

PORTS = {
    "qemu": M4F,
    "simavr": TARGETS["avr5"],
    "mspdebug": MSP430,
    "node": CapabilityClass(core=Core.WASM32),
    "host": HOST,
    "riscv": TARGETS["rv32imac"],
    "qemu-user": CapabilityClass(core=Core.AARCH64),
}
# These have the harness's code in common with another.
_ALIKE = ("riscv", "qemu-user")
every_port = pytest.mark.parametrize(
    "port", [pytest.param(p, marks=pytest.mark.slow) if p in _ALIKE else p for p in PORTS]
)


@pytest.fixture
def run(cache):
    def run(module, target, values, **more):
        samples = [[np.array([value], np.int32)] for value in values]
        library = module.build(target)
        return run_module(library, NAME, target, module.compiled, samples, cache=cache, **more)

    return run


@pytest.mark.parametrize("fault", FAULTS)
def test_thorough_run_finds_modules_that_work_only_by_accident(fault, run):
    text, said = FAULTS[fault]
    with pytest.raises(RunFailed, match=f"{said}.*a bug in the compiler"):
        run(body(text), HOST, range(7), thorough=True)


@every_port
@pytest.mark.parametrize("fault", ["equal bytes hide it", "a write before"])
def test_thorough_run_finds_accidental_correctness_on_every_port(port, fault, run):
    text, said = FAULTS[fault]
    with pytest.raises(RunFailed, match=said):
        run(body(text), PORTS[port], range(3), thorough=True)


@every_port
def test_state_is_carried_and_reset_on_every_port(port, run):
    """40 samples are several pieces of input for mspdebug."""
    values = range(1, 41)
    carried = run(summing(), PORTS[port], values, thorough=True)
    assert numbers(carried) == [n * (n + 1) // 2 for n in values]
    assert numbers(run(summing(), PORTS[port], values, sequence=False)) == list(values)


def test_a_module_without_a_reset_is_reset_by_init(cache):
    old = summing(stateful=False)
    samples = [[np.array([value], np.int32)] for value in (1, 2, 3)]
    known = summing().compiled
    result = run_module(old.build(HOST), NAME, HOST, known, samples, cache=cache, sequence=False)
    assert numbers(result) == [1, 2, 3]


def test_thorough_run_finds_undeclared_state(run):
    with pytest.raises(RunFailed, match="keeps state without saying so"):
        run(summing(stateful=False), HOST, [1, 2], thorough=True)


@pytest.mark.parametrize("sequence", [True, False])
def test_thorough_run_finds_an_incomplete_reset(run, sequence):
    once = summing("if (arena[28] != 1) memset(arena + 24, 0, 4); arena[28] = 1;")
    with pytest.raises(RunFailed, match="the reset does not restore its state"):
        run(once, HOST, [1, 2], thorough=True, sequence=sequence)


def test_thorough_run_finds_uninitialised_state_that_shows_late(run):
    delay = body(
        "y[0] = arena[27]; memmove(arena + 25, arena + 24, 3); arena[24] = (uint8_t)x[0];",
        "int32_t hand_setup(uint8_t *arena) { memset(arena + 25, 0, 3); return 0; }",
        arena=32,
        init="hand_setup",
        stateful=True,
    )
    with pytest.raises(RunFailed, match="reads memory that nothing wrote"):
        run(delay, HOST, [1, 2, 3, 4, 0xA5], thorough=True)


def test_an_input_that_is_not_where_the_manifest_says_is_found(cache):
    sound = body("y[0] = x[0];")
    onto_output = sound.compiled.model_copy(update={"inputs": sound.compiled.outputs})
    library = replace(sound, compiled=onto_output).build(HOST)
    sample = [np.array([1], np.int32)]
    with pytest.raises(RunFailed, match="x at offset 16 of its arena, its manifest says 0"):
        run_module(library, NAME, HOST, sound.compiled, [sample], cache=cache, thorough=True)


@pytest.mark.parametrize("module", [LOOP, STACK], ids=["instructions", "stack"])
def test_thorough_run_takes_its_measurements_from_the_first_five_samples(run, module):
    five = [16, 24, 32, 40, 48]
    plain = run(module, M4F, five, layers=())
    thorough = run(module, M4F, [*five, 900], layers=(), thorough=True)
    of_five = replace(thorough, outputs=(), costs=thorough.costs[:5], stack=plain.stack)
    assert of_five == replace(plain, outputs=())
    assert len(thorough.outputs) == len(thorough.costs) == 6


def test_thorough_run_reports_the_deepest_stack_of_all_samples(run):
    """The stated stack must cover the inputs behind the golden ones too."""
    thorough = run(STACK, M4F, [16, 24, 32, 40, 48, 900], layers=(), thorough=True)
    assert thorough.stack_bytes < 900 <= thorough.stack.deepest


def test_state_and_the_count_of_inputs_go_on_across_batches_on_avr(cache, monkeypatch):
    """60 samples of 1 kB each; the flash has 32 kB."""
    source = summing("memset(arena + 1028, 0, 4);").source
    module = Handmade(
        source.replace("arena + 16", "arena + 1024").replace("arena + 24", "arena + 1028"),
        compiled(
            (tensor("x", (256,), DType.INT32, 0),),
            (tensor("y", (1,), DType.INT32, 1024),),
            1032,
            init="hand_setup",
            stateful=True,
        ),
    )
    target, samples = TARGETS["avr5"], [[np.full(256, n, np.int32)] for n in range(60)]
    library = module.build(target)
    monkeypatch.setattr(run_progress, "_REPORT_EVERY_SECONDS", 0)
    counts = []
    with report_inputs_to(lambda *count: counts.append(count)):
        result = run_module(
            library, NAME, target, module.compiled, samples, cache=cache, thorough=True
        )
    assert any(30 <= done < total for done, total in counts)
    assert result.machine == "simavr-atmega328p"
    assert numbers(result) == [n * (n + 1) // 2 for n in range(60)]


@pytest.mark.parametrize("fault", [each for each in FAULTS if "write" not in each])
def test_run_without_repeats_shows_unwritten_memory_in_its_outputs(fault, run):
    ran = run(body(FAULTS[fault][0]), HOST, range(9), thorough=True, skip_repeats=True)
    assert numbers(ran)[0] == 0
    assert numbers(ran) != list(range(9))


def test_long_simulation_counts_its_inputs_and_repeats_none(run, monkeypatch):
    """Each inference waits for half a second, by semihosting's SYS_CLOCK in centiseconds."""
    clock = (
        "__attribute__((naked, noinline)) static int now(void) {"
        ' __asm volatile("movs r0, #0x10; movs r1, #0; bkpt 0xab; bx lr"); }'
    )
    waiting = body("for (int end = now() + 50; now() < end;) {} y[0] = x[0];", clock)
    monkeypatch.setattr(run_progress, "_REPORT_EVERY_SECONDS", 0)
    counts = []
    with report_inputs_to(lambda *count: counts.append(count)):
        ran = run(waiting, M4F, range(7), thorough=True, skip_repeats=True)
    assert numbers(ran) == list(range(7))
    assert counts == sorted(set(counts))
    assert any(0 < done < total == 7 for done, total in counts)
