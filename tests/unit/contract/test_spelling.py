"""Messages and warnings name options as the user's interface does."""

from unittest.mock import Mock

import pytest

import tinymlaas
from tests.support.project.project import ROOT
from tinymlaas.client.ci_gate.config import ModelEntry
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.compressed_modules import suggest_compressing
from tinymlaas.contract.python_interface import with_cli_flags
from tinymlaas.contract.requests.spelling import HTTP, PYTHON, TOML


@pytest.mark.parametrize(
    ("message", "python"),
    [
        (
            suggest_compressing(),
            'compressed it may fit: add max_loss="1%", calibration=X_train, data=(X_test, y_test)',
        ),
        ("add --int8 --calibration", "add quantised_only=True, `calibration`"),
        ("--stream 4: too long (--time-axis sets it)", "stream=4: too long (`time_axis` sets it)"),
        ("add --data FILE with labels", "add data=(X, y) with labels"),
        ("for its tools (--export esp-idf)", 'for its tools (module.export("esp-idf"))'),
        ("--labels has 3 names", "`classes` has 3 names"),
        ("use --compiler native, or --shape x=1,2.", 'use compiler="native", or shapes="x=1,2".'),
        ("give --meaning logits", 'give meanings="logits"'),
        ("--meaning says otherwise", "`meanings` says otherwise"),
        ('give --columns "a b,c", or --first', 'give columns="a b,c", or first=True'),
        ("give --columns the headings", "give `columns` the headings"),
        ("choose with --signature serving_default.", 'choose with signature="serving_default".'),
        ("--signature encode: there is none", 'signature="encode": there is none'),
        ("--name 'a b': write letters", 'name="a b": write letters'),
        ("needs --compiler tflm or emx", 'needs compiler="tflm" or emx'),
        ("--gdb local: no answer", None),
        ("see 'tinymlaas compile M --first', --probe or --gdb 1 --yes", None),
        ("no input '--data' in a--data or dir/--data", None),
    ],
)
def test_messages_spell_options_as_python_keywords(message, python):
    assert PYTHON(message) == (python or message)


@pytest.mark.parametrize("meaning", Meaning)
def test_every_meaning_is_spelt_as_a_value(meaning):
    assert PYTHON(f"--meaning {meaning} settles it") == f'meanings="{meaning}" settles it'


@pytest.mark.parametrize(
    "name",
    sorted(
        file.parent.name.replace("_", "-")
        for file in ROOT.glob("workers/compilers/*/*.py")
        if file.stem in ("plugin", "__main__")
    ),
)
def test_every_compiler_is_spelt_as_a_value(name):
    assert PYTHON(f"use --compiler {name}") == f'use compiler="{name}"'


def test_messages_spell_options_for_http_and_toml():
    message = "add --accept-loss --max-ram 64k"
    assert HTTP(message) == "add accept_loss=true, max_ram=64k"
    assert TOML(message) == 'add accept_loss=true, max_ram="64k"'
    assert TOML("--data FILE, --export cmake") == 'data="FILE", --export cmake'


def test_function_parameter_name_takes_precedence_over_job_option():
    assert PYTHON("--limit 3 --threshold", ["limit", "threshold"]) == "limit=3, `threshold`"


@pytest.fixture
def client():
    farm = Mock(
        tenant="a", make_order=lambda model, options: make_farm_order("a", model, options)[0]
    )
    return tinymlaas.Client.on(farm)


def test_python_gets_keywords_and_the_command_line_flags(client):
    with pytest.raises(UsageError, match=r"^`limits` needs samples.*give `data`$") as raised:
        client.submit(b"m", "host", limits="error=1%")
    assert raised.value.reasons == (str(raised.value),)
    with pytest.raises(UsageError, match=r"^--limit needs samples.*give --data$"):
        with_cli_flags(client.submit)(b"m", "host", limits="error=1%")


def test_python_warns_at_the_caller_s_line():
    given = {"max_error": 2, "min_accuracy": None, "activations": "int16x8", "priority": 9}
    with pytest.warns(UserWarning, match="no effect|is read as") as seen, pytest.raises(UsageError):
        tinymlaas.compile("model.onnx", "host", farm="none", example=1, **given)
    assert [str(each.message) for each in seen] == [
        "`activations` has no effect without `calibration`, because the model is not quantised",
        'max_error=2 is read as 200%; if you mean 2%, write max_error="2%"',
        "`priority` has no effect on this machine: it is for jobs on a farm",
    ]
    assert {each.filename for each in seen} == {__file__}


@pytest.mark.parametrize(("value", "count"), [(2, 1), ("0.5", 1), (0.5, 0), ("200%", 0)])
def test_toml_model_entry_collects_option_warnings(value, count):
    entry = ModelEntry.model_validate({"file": "m", "board": "host", "max-error": value})
    assert len(entry.warnings) == count
