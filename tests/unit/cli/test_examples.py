"""The `--help` of every command ends with examples, and they can be typed as they are."""

import pytest

from tests.unit.cli.parsing import commands, parse, root
from tinymlaas.cli.examples import EXAMPLES
from tinymlaas.cli.options import parse_boards
from tinymlaas.contract.requests.options import OPTIONS, Options, flag
from tinymlaas.targets import catalog

LINES = [(name, line) for name, examples in EXAMPLES.items() for line in examples.values()]


def test_every_command_has_examples():
    runnable = {
        name
        for name, command in commands(root()).items()
        if not hasattr(command, "commands") or command.invoke_without_command
    }
    assert set(EXAMPLES) == runnable, "add examples to tinymlaas/cli/examples.py"


@pytest.mark.parametrize(("name", "line"), LINES)
def test_an_example_parses_without_a_warning(name, line, capsys):
    assert f"{line} ".startswith(f"{name} ")
    values = parse(line)
    assert capsys.readouterr().err == ""
    if name in ("compile", "submit", "fit", "inspect", "quantize", "compress"):
        Options(**{k: v for k, v in values.items() if k in OPTIONS and v}).checked(flag)
    if isinstance(values.get("board"), str):
        for board in parse_boards(values["board"]):
            assert catalog.get(board).name == board


@pytest.mark.parametrize("name", ["compile", "rollout start", "boards", "keys"])
def test_the_help_shows_each_example_on_one_line(name, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    parse(f"{name} --help")
    shown = [line.strip() for line in capsys.readouterr().out.partition("Examples:")[2].split("\n")]
    expected = EXAMPLES.get(name) or EXAMPLES[f"{name} new"]
    assert {f"tinymlaas {line}" for line in expected.values()} <= set(shown)
