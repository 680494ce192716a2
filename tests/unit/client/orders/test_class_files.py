"""Class names arrive unchanged from the files that people have, or are refused."""

import contextlib
import csv
import io
import json
import shlex

import numpy as np
import pytest
import yaml
from google.protobuf import text_encoding
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cli.option_forms import from_command_line, from_http, from_python, from_toml
from tinymlaas.client.orders.class_files import classes_of, describe_guess
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract import wire
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import MAX_INLINE
from tinymlaas.contract.models.classes import (
    MAX_BYTES,
    MAX_CLASSES,
    as_labels_argument,
    check_names_match_scores,
    names_json_bytes,
    read_classes,
)
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.scheduler.jobs.admission import Admission, NotAdmitted, Policy

NAMES = ("cat", "big dog", "möwe")
FILES = {
    "lines": "cat\nbig dog\nmöwe\n\n",
    "windows": "cat\r\nbig dog\r\nmöwe",
    "commas": 'cat, "big dog", möwe\n',
    "teachable machine": "0 cat\n1 big dog\n2 möwe\n",
    "from one": "2: big dog\n1: cat\n3: möwe\n",
    "numbers last": "cat,0\nbig dog,1\nmöwe,2\n",
    "yamnet": 'index,mid,display_name\n0,/m/1,cat\n1,/m/2,"big dog"\n2,/m/3,möwe\n',
    "excel": "Name;ID\nmöwe;2\ncat;0\nbig dog;1\n",
    "json": '["cat", "big dog", "m\\u00f6we"]',
    "printed": "['cat', 'big dog', 'möwe']",
    "keras": '{"big dog": 1, "cat": 0, "möwe": 2}',
    "imagenet": '{"0": ["n1", "cat"], "1": ["n2", "big dog"], "2": ["n3", "möwe"]}',
    "hugging face": '{"id2label": {"0": "cat", "1": "big dog", "2": "möwe"}, "layers": 2}',
    "yolo": "path: x\nnames:\n  0: cat\n  1: big dog  # any\n  2: möwe\n\nval: y\n",
    "yolo list": "nc: 3\nnames: ['cat', 'big dog',\n   'möwe']\n",
    "yaml": "names:\n- cat\n- big dog\n- möwe\n",
    "yaml list alone": "# classes\n- cat\n- big dog\n- möwe\n",
    "yaml flow": "[cat, big dog, möwe]",
    "yaml alias": "all: &all [cat, big dog, möwe]\nclasses: 3\nnames: *all\n",
    "json with a key": '{"nc": 3, "names": ["cat", "big dog", "möwe"]}',
    "old mac": "nc: 3\rnames:\r- cat\r- big dog\r- möwe\r",
    "titled table": "Sounds,\n\nClass ID,Display Name\n0,cat\n1,big dog\n2,möwe\n",
    "uci har": "1 cat\n2 big dog\n3 möwe\n",
    "excel's hint": "sep=;\nid;name\n0;cat\n1;big dog\n2;möwe\n;\n",
    "label map": "".join(f"item {{\n id: {n}\n name: '{x}'\n}}\n" for n, x in enumerate(NAMES, 1)),
}


@pytest.mark.parametrize("kind", FILES)
def test_class_names_are_read_from_common_file_formats(kind, tmp_path):
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-32"):
        (tmp_path / "a,b").write_bytes(FILES[kind].encode(encoding))
        assert classes_of(str(tmp_path / "a,b")) == NAMES


@pytest.mark.parametrize(
    ("given", "names"),
    [
        ("0\n1\n2\n", ("0", "1", "2")),
        ("20 km/h\n30 km/h", ("20 km/h", "30 km/h")),
        ("Class 0\nClass 1", ("Class 0", "Class 1")),
        ("tench, Tinca\ngoldfish, Carassius", ("tench, Tinca", "goldfish, Carassius")),
        ("0  person\n2  car", ("person", "1", "car")),
        (np.array(["a", "b"]), ("a", "b")),
        ("0 Class 1\n1 Class 2", ("Class 1", "Class 2")),
        ("0 no\n1 yes", ("no", "yes")),
        ("0: 1 finger\n1: 2 fingers", ("1 finger", "2 fingers")),
        ("0,10\n1,20\n2,30", ("10", "20", "30")),
        ("sensor 7,0\nsensor 9,1", ("sensor 7", "sensor 9")),
        ('"1 cat"\n"2 dog"\n"3 bird"', ("1 cat", "2 dog", "3 bird")),
        ('"6"" pipe"\n"caf\\u00e9"', ('6" pipe', "café")),
        ("red", ("red",)),
        ("[0.10, 1.50]", ("0.10", "1.50")),
        ("names: [no, yes, 007, 1.10, null]", ("no", "yes", "007", "1.10", "null")),
        ({"7": 1, "9": 0}, ("9", "7")),
    ],
)
def test_class_names_resembling_another_format_are_read_correctly(given, names):
    assert classes_of(given) == names


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ("nothing.txt", "there is no file nothing.txt"),
        ("\n", "no names"),
        ("a\n\nb", "line 2 is empty"),
        ("0: a\n0: b", "class 0 is given twice"),
        ("0: a\n999999999: b", "up to 4,096"),
        ('["a",', "begins like JSON"),
        ('id,name\n0,"two\nlines"\n', "on a line"),
        ("a,,b", "class 1 is empty"),
        ('{"0": "a", "0": "b"}', "'0' is given twice"),
        ("names:\n  0: a\n  0: b", "'0' is given twice"),
        ("nc: 0\nnames: [ ]\n", "no names"),
        ("names:\n- \n- dog\n", "class 0 is empty"),
        ("names:\n- pump: left\n- dog\n", "line 2 of the YAML has a mapping"),
        ("names:\n- 'cat\n- dog\n", "YAML, but has a fault in line"),
        ("names:[a,b]", "no list of names"),
        ("names: " + "[" * 5000 + "\n", "too many values or levels"),
        ('item {\n id: 1 name: "\\374" }', "is not UTF-8"),
        ('item {\n id: 1 name: "a }', "line 2 of the label map"),
        ("caf\udce9,b", "class 0 is not UTF-8"),
        ({"a", "b"}, "a set has no order"),
        (["a\0"], "on a line"),
        (["a"] * 5000, "up to 4,096 names"),
    ],
)
def test_ambiguous_class_names_are_refused(given, reason):
    with pytest.raises(UsageError, match=reason):
        classes_of(given)


def ordered(options):
    order, _ = make_farm_order("a", b"m", Options(**{**options, "board": "host", "data": None}))
    return order.classes, order.labels


def test_labels_option_gives_class_names_or_job_labels(tmp_path):
    (file := tmp_path / "labels.txt").write_text("no\nyes\n")
    classes = (("no", "yes"), None)
    assert ordered(from_command_line({"labels": file})) == classes
    assert ordered(from_command_line({"labels": "a=b"})) == (None, {"a": "b"})
    assert ordered(from_toml({"labels": ["no", "yes"]})) == classes
    assert ordered(from_command_line({"labels": "<=50K,>50K"})) == (("<=50K", ">50K"), None)
    for labels in (file, str(file), ["no", "yes"]):
        assert ordered(Options(labels=labels)) == classes
    assert ordered(from_http({"classes": str(file)})) == ((str(file),), None), "a server opens none"


@pytest.mark.parametrize(
    "names",
    [
        "1 finger|2 fingers|3 fingers",
        "0 fingers|1 finger",
        "1 person|2 people",
        "0 people|1 person|2 people",
        "1 палец|2 пальца|3 пальца",
        "1 euro|2 euro|5 euro",
        "0 idle|50 slow|100 fast",
        "1. Gang|2. Gang|3. Gang",
        "1 finger|1 thumb|2 hands",
        "0,5 mm|1,0 mm",
        "1:1|2:1|3:2",
        "pump:1|pump:2",
    ],
)
def test_numbers_that_are_part_of_class_names_are_kept(names):
    assert classes_of(names.replace("|", "\n")) == tuple(names.split("|"))


_ODD_NAMES = st.lists(
    st.text("aé猫🙂01 '\"\\#,;:=-[]{}<>&*!%", min_size=1, max_size=8).map(str.strip).filter(bool),
    min_size=1,
    max_size=5,
)


@settings(derandomize=True, max_examples=60, deadline=None)
@given(_ODD_NAMES)
def test_class_files_written_by_each_formats_library_are_read(names):
    table = io.StringIO()
    csv.writer(table).writerows([("id", "name"), *enumerate(names)])
    texts = [table.getvalue(), json.dumps(names)]
    for as_utf8 in (False, True):
        for held in (names, dict(enumerate(names))):
            texts.append(yaml.safe_dump({"nc": 1, "names": held}, allow_unicode=as_utf8))
        escaped = [text_encoding.CEscape(x if as_utf8 else x.encode(), as_utf8) for x in names]
        texts.append("".join(f'item {{ name: "{x}" id: {n} }}\n' for n, x in enumerate(escaped, 1)))
    for text in texts:
        assert read_classes(text) == tuple(names), text


def test_a_label_map_may_have_comments_nested_messages_and_split_strings():
    # https://protobuf.dev/reference/protobuf/textformat-spec/
    text = r"""
        # item { id: 9 name: "old" }
        item { keypoints { id: 0 label: "nose" } name: "/m/1", display_name: "per" 'son'; id: 1 }
        item: < name: "id: 7 \x41\u00e9 # }" ancestor_ids: [1, 3] id: 2 >
    """
    assert read_classes(text) == ("person", "id: 7 Aé # }")


@settings(derandomize=True, max_examples=60, deadline=None)
@given(_ODD_NAMES)
def test_class_names_round_trip_through_a_command_line_argument(names):
    (word,) = shlex.split(shlex.quote(as_labels_argument(names)))
    assert ordered(from_command_line({"labels": word})) == (tuple(names), None)


_PIECES = ["names:", "item {", "}", "- ", "\n", " ", "0", "1: ", "id: ", "name: ", "a", "&a ", "*a"]


@settings(derandomize=True, max_examples=400, deadline=None)
@given(st.lists(st.sampled_from([*_PIECES, *"'\"\\[]{,#?!\0\t\udce9", "---", "\\U9"]), max_size=9))
def test_any_class_file_text_is_parsed_or_cleanly_refused(pieces):
    with contextlib.suppress(ValueError):
        assert all(read_classes("".join(pieces)))


@pytest.mark.parametrize(
    ("encoding", "names"),
    [("gbk", ("猫", "狗")), ("Windows-1251", ("кот", "пёс")), ("shift_jis", ("猫", "犬"))],
)
def test_legacy_code_page_must_be_given_explicitly(tmp_path, encoding, names):
    (file := tmp_path / "labels.txt").write_bytes("\r\n".join(names).encode(encoding))
    with pytest.raises(UsageError, match=r"labels\.txt: it is not UTF-8.*--labels-encoding"):
        classes_of(file)
    for door in (from_command_line, from_python):
        options = door({"labels": str(file), "labels-encoding": encoding})
        assert ordered(options) == (names, None)


def test_a_file_name_without_its_suffix_is_not_silently_taken_for_a_class(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "labels.txt").write_text("cat\ndog")
    assert "there is no file labels, so that is the name of" in describe_guess("labels", None)
    scores = TensorSpec(name="y", shape=(1, 3), dtype=DType.FLOAT32)
    with pytest.raises(UsageError, match=r"1 name, 'labels', .* meant as a file, correct its path"):
        check_names_match_scores(classes_of("labels"), [scores])
    (tmp_path / "labels.txt").rename("labels")
    assert (classes_of("labels"), describe_guess("labels", None)) == (("cat", "dog"), None)
    assert describe_guess("cat,dog", None) is None


def test_windows_1252_is_read_with_a_note(tmp_path):
    (file := tmp_path / "labels.txt").write_bytes("Größe\r\ncafé".encode("cp1252"))
    assert classes_of(file) == ("Größe", "café")
    assert "labels.txt is not UTF-8, and was read as Windows-1252" in describe_guess(file, None)
    assert describe_guess(file, "cp1252") is None


@pytest.mark.parametrize("encoding", ["klingon", "", "hex", "punycode", "undefined", "a\0"])
def test_an_unknown_encoding_is_refused(encoding):
    with pytest.raises(UsageError, match="write the name of an encoding"):
        Options(classes_encoding=encoding).checked()


def test_longest_class_list_fits_a_message_and_is_admitted():
    names = [f"{number:04} {'ж' * 20}" for number in range(MAX_CLASSES)]
    assert 0.95 * MAX_BYTES < names_json_bytes(names) <= MAX_BYTES
    small = b"x" * MAX_INLINE  # alone, each of these files would travel inside the message
    options = Options(board="host", classes=names, calibration=small, data=small)
    order, _ = make_farm_order("acme", small, options)
    assert len(order.model_dump_json().encode()) < wire.MAX_BYTES - Policy.order_bytes
    Admission(Policy()).admit("acme", order.asked("reply"))
    with pytest.raises(NotAdmitted, match="without its files and class names"):
        Admission(Policy(order_bytes=100)).admit("acme", order.asked("reply"))
