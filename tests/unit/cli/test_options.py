"""A job's options mean the same on the command line, in Python, over HTTP and in tinymlaas.toml."""

from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from tests.support.cli.option_forms import (
    NATIVE,
    TYPED,
    from_command_line,
    from_http,
    from_python,
    from_toml,
)
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract import quantities as read
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import OPTIONS, Options, flag, unalias


@pytest.mark.parametrize(
    ("door", "given"),
    [(from_command_line, TYPED)]
    + [(door, given) for door in (from_python, from_http, from_toml) for given in (TYPED, NATIVE)],
)
def test_cli_python_http_and_toml_options_give_the_same_order(door, given):
    # These have their own tests.
    apart = {"max_loss", "stream", "time_axis", "state", "rate", "features", "columns"}
    apart |= {"detector", "fastest", "student", "label_column", "group_column", "file_pattern"}
    apart |= {"clock", "flash_size", "ram_size", "updatable", "capacity", "int8_weights", "index"}
    apart |= {"leave_out_classes", "average_channels", "heads"}
    assert {*unalias(given), "race", "calibration", "data", *apart} == set(OPTIONS)
    files = {"board": "host", "calibration": b"c", "data": b"d"}
    order, _ = make_farm_order("a", b"m", Options(**{**door(given), **files}))
    assert order.model_dump(exclude={"model", "data", "calibration"}, exclude_none=True) == {
        **{"tenant": "a", "name": "kws", "board": "host", "compiler": "tvm", "objective": "ram"},
        **{"first": True, "budget": 90, "shapes": {"a=b": (1, 49)}, "options": {"fma": "off"}},
        **{"priority": 9, "signature": "s", "sequence": True, "labels": {"run": "7"}},
        "classes": ("no", "yes"),
        "meanings": {"y": "logits"},
        "anomaly_score": True,
        "measure": True,
        "weights_section": ".qspi",
        "box_layout": "xywh,objectness",
        "deadline": datetime(2100, 1, 2, 3, 4, 5, tzinfo=UTC),
        "race": {
            "weights": {"flash": 0.5, "ram": 2},
            "limits": {"flash_bytes": 3 << 19, "ram_bytes": 1 << 16, "instructions": 10**6}
            | {"error": 0.01, "accuracy": 0.95, "accept_loss": True, "seconds": 0.02}
            | {"metrics": ({"name": "recall", "part": "yes", "bound": 0.9},)},
        },
    }
    assert (order.calibration.activations, order.calibration.only) == ("int16x8", True)


@pytest.mark.parametrize("door", [from_command_line, from_python, from_http, from_toml])
def test_max_loss_works_in_every_interface_and_with_int8_only(door):
    files = {"board": "host", "calibration": b"c", "data": None}
    given = {**door({"max-loss": "1.5%"}), **files}
    assert make_farm_order("a", b"m", Options(**given))[0].race.limits.loss == 0.015
    for other in ({"activations": "int16x8"}, {"sequence": True, "data": b"d"}):
        with pytest.raises(UsageError, match="--max-loss cannot be combined"):
            make_farm_order("a", b"m", Options(**given | other))


def test_student_is_the_last_file_of_an_order_and_needs_a_limit_on_the_loss():
    given = {"board": "host", "calibration": b"c", "data": b"d", "student": b"s", "fastest": "on"}
    order, _ = make_farm_order("a", b"m", Options(**given, max_loss="1%"))
    assert [each.content() for each in order.payloads()] == [b"m", b"c", b"d", b"s"]
    assert order.by_reference().student.inline is None
    with pytest.raises(UsageError, match="needs a limit on the loss: give max_loss"):
        make_farm_order("a", b"m", Options(**given))
    with pytest.raises(UsageError, match="--fastest cannot be combined"):
        make_farm_order("a", b"m", Options(**given, max_loss="1%", objective="flash"))


@pytest.mark.parametrize(
    ("name", "values", "advice"),
    [
        ("shapes", ["x", "x=", "=1", "x=a", "x=1,", "x=-1", "x=1.5", "x=²", {"x": 1}], "NAME=D,D"),
        ("shapes", ["x=" + "9" * 5000], r"^.{,100}: write NAME=D,D"),
        ("shapes", ["x=1,0"], "must be positive"),
        ("shapes", [["x=1", "x=2"]], "x is given twice"),
        ("shapes", [dict.fromkeys(map(str, range(101)), (1,))], "more than 100 values"),
        ("options", ["", "x", "x=", "=on", {"x": None}], "write NAME=VALUE"),
        ("options", ["FMA=on", "fma=a b"], "with a name in lower case"),
        ("compiler", ["", "../x", "native,tvm", 3], "write auto, all, or a name"),
        ("objective", ["", "speed", "ram=1,,flash=2", "ram=1,", {}], "write latency, flash, ram"),
        ("objective", ["ram=", "ram=x", "ram=0", "ram=-1", "ram=nan", "ram=1001"], "weight of ram"),
        ("objective", ["ram=1,ram=2"], "ram is given twice"),
        ("max_ram", ["", "k", "-1", "1t", "0x10", "1kk", True], "write bytes"),
        ("max_flash", ["999999999999M"], "no board has more than"),
        ("max_instructions", [10**22, -1, 1.5], "a whole number"),
        ("max_error", [float("inf"), float("nan"), "-1%", "%"], "write a share"),
        ("min_accuracy", [95, "101%"], "at most 1 or 100%"),
        ("min_accuracy", [0], "needs labelled samples: give --data"),
        ("quantised_only", ["on"], "needs samples to quantise with: give --calibration"),
        ("max_loss", [1, "100%", 1.5], "one point of accuracy is 0.01 or 1%"),
        ("max_loss", [0], "needs samples to quantise with: give --calibration"),
        (
            "weights_section",
            ["", ".", "1st", 'a")', "a b", "a\n", "é", "a" * 64, 1],
            "write a name",
        ),
        ("weights_section", [".text", ".bss.w", ".data", ".noinit", ".notes"], "name another"),
        ("first", ["maybe", 2], "write 1, on"),
        ("budget", ["", "0s", "-1s", "fast", "30 years", "1M"], "write a time"),
        ("deadline", ["soon", "-1d", "2030-13-01T00:00:00Z"], "write a time"),
        ("deadline", ["999999w", "36501d", "1e300"], "more than 36,500 days"),
        ("deadline", ["9999-12-31T23:59:59-14:00"], "after the year 9998"),
        ("deadline", ["2030-01-02T03:04:05", "20300102"], "time zone"),
    ],
)
def test_invalid_option_is_named_in_the_error(name, values, advice):
    for value in values:
        with pytest.raises(UsageError, match=advice) as caught:
            Options(**{name: value}).checked(flag)
        assert str(caught.value).startswith(flag(name))


def test_option_given_under_two_names_is_refused():
    with pytest.raises(UsageError, match="quantised_only is given twice"):
        unalias({"quantised_only": True, "int8": False})


@pytest.mark.parametrize(
    ("reader", "meanings"),
    [
        (read.parse_size, {"0": 0, "12B": 12, "64 KiB": 65536, "64kb": 65536, "1_000 B": 1000}),
        (partial(read.parse_size, kilo=1000), {"1.5G": 1_500_000_000, "2Gi": 2 << 30, "1.9": 1}),
        (
            read.parse_seconds,
            {"30": 30, "2 h": 7200, "30d": 2_592_000, "1w": 604_800, "250ms": 0.25},
        ),
        (
            read.parse_deadline,
            {"90": timedelta(seconds=90), "1.5m": timedelta(seconds=90), "": None},
        ),
        (read.parse_age, {"0": timedelta(), "1.5d": timedelta(hours=36)}),
        (read.on_off, {" TRUE ": True, "off": False, "": False, 1: True, "No": False}),
    ],
)
def test_option_value_readers_parse_every_spelling(reader, meanings):
    assert {text: reader(text) for text in meanings} == meanings


def test_age_needs_a_unit_and_exact_size_needs_whole_bytes():
    with pytest.raises(ValueError, match="say the unit, as in 30d"):
        read.parse_age("30")
    with pytest.raises(ValueError, match="whole number of bytes"):
        read.parse_size("1.1 B", exact=True)
