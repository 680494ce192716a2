"""Names from models, headings and files stay text in messages. A real shell reads the advice."""

from __future__ import annotations

import ast
import re
import string
import subprocess
from collections.abc import Callable

import pytest

from tests.support.project.project import ROOT
from tinymlaas.cli.output import Output
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quoting import command_line, format_message
from tinymlaas.contract.requests.spelling import PYTHON
from tinymlaas.models.column_names import check_same_order
from tinymlaas.models.static_shapes import DeclaredInput, resolve
from tinymlaas.prepare.frameworks.fixed_inputs import input_spec

NAMES = ["a$(echo b)", "`echo b`", "a;echo b", 'it\'s "$HOME"', "a\\", "*", "{a,b}", "°C (in)"]
# The options whose values come from users' files.
NAMING_OPTIONS = "background|columns|group-column|label-column|labels|shape|signature|state"


def paste(text: str) -> list[str]:
    """Return the words that a shell makes of `text`."""
    command = ["bash", "-c", f"printf '%s\\n' {text}"]
    return subprocess.check_output(command, text=True).splitlines()


def fill(code: Code, name: str) -> str:
    parts = string.Formatter().parse(code.value)
    return code(**{field: 1 if spec else name for _, field, spec, _ in parts if field})


def test_every_code_gives_one_printable_line_and_keeps_its_fields() -> None:
    name = "a\nerror: b\x1b[2J\u202e\udcff{c}"
    for code in Code:
        message = fill(code, name)
        assert message.isprintable(), code
        assert set(message.fields.values()) <= {name, 1}


def test_every_code_quotes_a_name_that_follows_an_option() -> None:
    found = []
    for code in Code:
        found += re.findall(r"--[a-z-]+ (\S*\$HOME\S*)", fill(code, "$HOME"))
    assert found
    assert all("$HOME" in word for word in paste(" ".join(found)))


@pytest.mark.parametrize(
    ("refuse", "wanted"),
    [
        (lambda name: resolve([DeclaredInput(name, (1, "n"))], {}), "{}=1,N"),
        (lambda name: resolve([DeclaredInput(name, None)], {}), "{}=…"),
        (lambda name: input_spec(name, (1, None), "float32", "m", None), "{}=D,D,…"),
        (lambda name: check_same_order(["z", name], [name, "z"], "f", "m"), "{},z"),
    ],
)
def test_advice_can_be_pasted_into_a_shell(refuse: Callable[[str], object], wanted: str) -> None:
    for name in NAMES:
        with pytest.raises(UsageError) as raised:
            refuse(name)
        value = re.search(r"--\w+ (.*?)(, a number|$)", str(raised.value))[1]
        is_csv_cell = wanted == "{},z" and ("," in name or name.startswith('"'))
        cell = '"{}"'.format(name.replace('"', '""')) if is_csv_cell else name  # RFC 4180
        assert paste(value) == [wanted.format(cell)]


@pytest.mark.parametrize("name", NAMES)
def test_advice_can_be_pasted_into_python(name: str) -> None:
    advice = PYTHON(format_message("give --signature {name}", name=name))
    assert ast.literal_eval(advice.removeprefix("give signature=")) == name


def test_no_advice_in_the_source_puts_an_unquoted_name_behind_an_option() -> None:
    # A message that begins with the option repeats what the user has typed, and gives no advice.
    unquoted = re.compile(rf"""f["'].* --({NAMING_OPTIONS}) ["']?\{{(?!quote|\{{)(\w+)""")
    found = []
    for folder in ("tinymlaas", "workers", "scheduler"):
        for path in (ROOT / folder).rglob("*.py"):
            text = path.read_text(encoding="utf-8")
            names = (each[2] for each in unquoted.finditer(text))
            found += [(path, name) for name in names if f"{name} = quote_argument(" not in text]
    assert not found


def test_a_note_without_a_code_is_printed_on_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    Output().notices(["left out a\nerror: b.csv"])
    assert capsys.readouterr().err == "note: left out a error: b.csv\n"


def test_a_quote_does_not_end_a_word_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Microsoft's "Parsing C command-line arguments": two quotes in a quoted word are one."""
    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "win32")
        line = command_line(['a"&b'])
    assert line == '"a""&b"'
