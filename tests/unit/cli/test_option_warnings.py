"""An option that is ignored or probably misread gets a warning, and the command runs as before."""

import pytest

from tests.unit.cli.parsing import commands, parse, root
from tinymlaas.cli import option_warnings
from tinymlaas.cli.options import _separate_class_names
from tinymlaas.contract.requests.options import Options

COMPILE = "compile m.onnx --board host"


@pytest.fixture(autouse=True)
def no_farm(monkeypatch):
    for name in ("TINYMLAAS_API_URL", "TINYMLAAS_AMQP_URL", "TINYMLAAS_S3_BUCKET"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        (f"{COMPILE} --activations int16x8", "--activations has no effect without --calibration"),
        (f"{COMPILE} --accept-loss", "--accept-loss has no effect without --calibration"),
        (f"{COMPILE} --labels-encoding gbk", "--labels-encoding has no effect without a file"),
        (f"{COMPILE} --yes", "--yes has no effect without --probe, --gdb, --probe-id or"),
        (f"{COMPILE} --details --json", "--details has no effect with --json"),
        (f"{COMPILE} --priority 9", "--priority has no effect on this machine"),
        (f"{COMPILE} --label a=b --farm none", "--label has no effect on this machine"),
        (f"{COMPILE} --label a,b", "--label has no NAME=VALUE, so it is read as --labels"),
        ("submit m --board host --details", "--details has no effect without --wait"),
        ("run m.zip d --timeout 1s", "--timeout has no effect without --serial"),
        ("verify m.zip --model m --rerun", "--model has no effect without --layers"),
        ("detect m.zip r --model m", "--model has no effect without --output"),
        ("evidence m.zip --verify -o x", "--output has no effect with --verify"),
        ("doctor --board host", "--board has no effect without a farm"),
        ("boards --json show host", "--json has no effect before 'show'"),
        (f"{COMPILE} --board=uno", "--board is given twice; only the last one is used. To compare"),
        (f"{COMPILE} -o a --output b -oc", "--output is given 3 times"),
        ("run m.zip d --quantised --real", "--quantised or --real is given twice"),
        ("devices add d --label 'a=1 b=2' --label a=3", "--label sets a twice"),
        ("farm up --pool tvm=1 --pool tvm=2", "--pool sets tvm twice"),
        (f"{COMPILE} --max-error 2", "--max-error 2 is read as 200%; if you mean 2%, write"),
        (f"{COMPILE} --min-accuracy 0.95%", "--min-accuracy 0.95% asks for almost nothing"),
        ("quantize m --calibration c --limit error=1", "--limit error=1 is read as 100%"),
        (f"{COMPILE} --limit recall:a=0.9%", "--limit recall:a=0.9% asks for almost nothing"),
        ("detect m.zip r --limit misses=1", "--limit misses=1 is read as 100%"),
        ("rollout start m --worse 'time=20 % errors=0.5'", "--worse errors=0.5 is read as 50%"),
    ],
)
def test_doubtful_option_gets_one_warning(line, warning, capsys):
    assert parse(line)
    captured = capsys.readouterr()
    (shown,) = captured.err.splitlines()
    assert shown.startswith(f"warning: {warning}")
    assert captured.out == ""


@pytest.mark.parametrize(
    "line",
    [
        f"{COMPILE} --activations int16x8 --accept-loss --calibration c",
        "quantize m --calibration c --activations int16x8 --accept-loss",
        f"{COMPILE} --priority 9 --label a=b --farm https://farm.example.com",
        f"{COMPILE} --export cmake --export zephyr --json --json --probe --yes",
        f"{COMPILE} --max-error 200% --max-loss 0.02 --min-accuracy 1 --limit recall=0.9",
        f"{COMPILE} --name --board",
        "detect m.zip r --model m -o t.zip --limit false-accepts=1 --limit delay=1",
        "rollout start m --stop-at 50% --worse 'time=50 %'",
        f"{COMPILE} --int8-weights --accept-loss",
        # The command itself refuses these.
        "compress m --max-loss 0.5",
        "rollout start m --stop-at 0,5",
        f"{COMPILE} --max-loss 1 --min-accuracy 95 --max-error much --limit error=2",
    ],
)
def test_unambiguous_command_gets_no_warning(line, capsys):
    assert parse(line)
    assert capsys.readouterr().err == ""


def test_every_command_warns_of_a_repeated_option_and_keeps_its_last_value(capsys):
    tried = 0
    for name, command in commands(root()).items():
        if hasattr(command, "commands"):
            continue
        needed = [
            "1" if each.param_type_name == "argument" else f"{each.opts[0]} 1"
            for each in command.params
            if each.required
        ]
        for option in command.params:
            if option.param_type_name != "option" or option.is_flag or option.multiple:
                continue
            last = "int8" if option.name == "activations" else "2"
            flag = option.opts[-1]
            values = parse(f"{name} {' '.join(needed)} {flag} 1 {flag} {last}")
            assert str(values[option.name]).removesuffix(".0") == last, (name, flag)
            assert "only the last one is used" in capsys.readouterr().err, (name, flag)
            tried += 1
    assert tried > 200


def test_warning_rules_refer_to_existing_options():
    for name, rules in option_warnings._RULES.items():
        known = {flag for each in commands(root())[name].params for flag in each.opts}
        for rule in rules:
            named = [getattr(rule, field, None) for field in ("flag", "other")]
            assert {*filter(None, named), *getattr(rule, "others", ())} <= known, name


def test_label_takes_a_list_of_classes_as_labels_does():
    assert _separate_class_names(Options(labels=["a,b,c"])) == _separate_class_names(
        Options(classes=["a,b,c"])
    )
    assert _separate_class_names(Options(labels=["a", "b"])).checked().classes == ("a", "b")
