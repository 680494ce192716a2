"""Boards and compilers on a terminal of 80 columns: no name is broken."""

from tests.support.scheduler.facts import compiler
from tests.unit.client.reports.rendering import shown
from tinymlaas.client.reports.render.catalog import boards_table, compilers_table
from tinymlaas.contract.module.compiler import OperatorSupport
from tinymlaas.targets import catalog, xtensa


def test_board_names_are_not_wrapped(monkeypatch) -> None:
    profiles = catalog.all_boards()
    lines = shown(monkeypatch, boards_table(profiles)).splitlines()
    for profile in profiles:
        (line,) = [line for line in lines if line.split()[:1] == [profile.name]]
        simulator = (profile.simulator or "–").partition("-atmega")[0]
        named = [*profile.mcu.split(), profile.core.value]
        assert line.split()[1 : 1 + len(named)] == named
        stood_in = "xtensa" in profile.core and not xtensa.tools_installed()
        assert line.split()[-1] == ("RV32-stand-in" if stood_in else simulator)


def test_compiler_names_are_not_wrapped(monkeypatch) -> None:
    one = compiler("cmsis-nn")
    text = shown(monkeypatch, compilers_table([(one, "built in")], {"tvm": "it is not there"}))
    words = text.replace(",", " ").split()
    assert {"cmsis-nn", *one.kernels, *(core.value for core in one.cores)} <= set(words)
    assert "tvm: cannot be used: it is not there" in text


def test_compiler_table_sums_operators_per_dtype(monkeypatch) -> None:
    parts = tuple(
        OperatorSupport(format="tflite", dtype="int8", operators=names, exact=exact)
        for exact, names in ((True, ("ADD", "MUL")), (False, ("GELU",)))
    )
    one = compiler("cmsis-nn").model_copy(update={"operators": parts})
    assert "tflite: 3 int8" in shown(monkeypatch, compilers_table([(one, "built in")], {}))
