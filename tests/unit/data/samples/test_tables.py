"""Samples as text: every way of writing the same numbers gives the same numbers, or a question."""

from decimal import Decimal

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.samples.files import read, spec, values
from tests.support.samples.loading import load_samples
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples.loading import check_file

NUMBERS = np.array([[0.5, -1.25, 3, 1000], [2.125, 0, 0.001, 12.5], [7, 8, 9, 10]])
LABELS = [2, 0, 1]
HEADER = ["ax", "ay", "az", "t", "label"]
THREE = spec(1, 3, name="classes")


def text(separator: str = ",", *, header: bool = True, end: str = "\n", decimal: str = ".") -> str:
    rows = [HEADER] if header else []
    for row, label in zip(NUMBERS, LABELS, strict=True):
        rows.append([*(f"{value:.7g}".replace(".", decimal) for value in row), str(label)])
    return "".join(separator.join(row) + end for row in rows)


def check(data: bytes | str, name: str = "d.csv") -> tuple[str, ...]:
    """See that the numbers and labels are those above; return the remarks."""
    raw = data.encode() if isinstance(data, str) else data
    found = read(raw, spec(1, 4), output=THREE, name=name)
    np.testing.assert_array_equal(values(found)[:, 0], NUMBERS.astype(np.float32))
    assert found.labels is not None
    assert found.labels.tolist() == LABELS
    return found.remarks


def quoted(separator: str, decimal: str) -> str:
    lines = text(separator="\t", decimal=decimal).splitlines()
    return "\n".join(separator.join(f'"{cell}"' for cell in line.split("\t")) for line in lines)


@pytest.mark.parametrize(
    "data",
    [
        text(),
        text(";"),
        text("\t"),
        text("|"),
        text(" "),
        text(", "),
        text(";", decimal=","),
        text("\t", decimal=","),
        text(end="\r\n"),
        text(end="\r"),
        text(end=",\n"),
        text(end="\n\n"),
        text(end="\n  \n"),
        text().rstrip("\n"),
        text() + ",,,,\n,,,,\n",
        "sep=;\n" + text(";"),
        "# " + text(),
        quoted(",", "."),
        quoted(",", ","),
        quoted(";", ","),
        text().replace("label", " Label "),
        text().replace("label", "Class"),
        text(";", decimal=",").replace("1000", "1.000,0"),
        text("\t").replace("1000", '"1,000.0"'),
        text().replace("-", "\u2212"),
        text().replace("12.5", "1.25e1"),
    ],
)
def test_table_formatting_variants_give_the_same_samples(data: str) -> None:
    assert check(data) == ()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32", "latin-1", "cp1252"])
def test_tables_are_read_in_common_text_encodings(encoding: str) -> None:
    check(text().replace("ax", "é").encode(encoding))


@pytest.mark.parametrize("encoding", ["cp1251", "gbk", "shift_jis"])
def test_numbers_are_read_below_headings_of_any_windows_code_page(encoding: str) -> None:
    check(text().replace("ax", "ось").encode(encoding))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf16_needs_its_byte_order_mark(encoding: str) -> None:
    check(f"\ufeff{text()}".encode(encoding))
    with pytest.raises(UsageError, match="UTF-16 without a byte order mark"):
        check(text().encode(encoding))


def test_file_format_is_detected_by_content_not_name() -> None:
    check(text(), "calibration.npz")


def test_headers_and_row_indices_are_skipped_with_a_note() -> None:
    titled = "Recording 5\n\n" + text()
    assert check(titled) == ("lines 1 to 3 were read as a header",)
    units = text().replace("label\n", "label\ng,g,g,s,\n")
    assert check(units) == ("lines 1 to 2 were read as a header",)
    lines = text().splitlines()
    frame = [f",{lines[0]}", *(f"{i},{line}" for i, line in enumerate(lines[1:]))]
    assert "is a row index" in check("\n".join(frame))[0]
    numbered = "\n".join(["0,1,2,3,label", *lines[1:]])
    assert check(numbered) == ()


def test_text_columns_are_skipped_and_numbered_columns_sorted() -> None:
    lines = text().splitlines()
    noted = [f"{lines[0]},note", *(f"{line},ok" for line in lines[1:])]
    assert check("\n".join(noted)) == ("columns without numbers were not read: note",)
    timed = ["when;" + text(";", decimal=",").splitlines()[0]]
    timed += [f"2026-01-01 12:00;{line}" for line in text(";", decimal=",").splitlines()[1:]]
    assert check("\n".join(timed)) == ("columns without numbers were not read: when",)
    rows = [line.split(",") for line in lines[1:]]
    turned = ["p3,label,p2,p1,p0", *(",".join((d, n, c, b, a)) for a, b, c, d, n in rows)]
    assert check("\n".join(turned)) == ("columns were sorted by the numbers in their names",)


def test_text_labels_only_disable_the_accuracy() -> None:
    data = b"a,b,label\n1,2,walk\n3,4,run\n"
    found = read(data, spec(2), output=THREE, name="d.csv")
    assert values(found).tolist() == [[1, 2], [3, 4]]
    reason = "column 'label' holds no numbers: number the classes from 0"
    assert found.remarks == (f"no accuracy: {reason}",)
    check_file(data, "d.csv", need_labels=True)  # a model may have these names for its classes


def test_true_and_false_are_classes() -> None:
    for words in (("True", "False"), ("TRUE", "FALSE")):
        data = "a;b;label\n0,5;2;{}\n1,5;2;{}\n".format(*words)
        found = read(data.encode(), spec(2), output=spec(1), name="d.csv")
        assert values(found).tolist() == [[0.5, 2], [1.5, 2]]
        assert found.labels is not None
        assert found.labels.tolist() == [1, 0]


def test_without_a_header_all_columns_are_the_sample() -> None:
    plain = "\n".join(line.rpartition(",")[0] for line in text(header=False).splitlines())
    found = read(plain.encode(), spec(4), name="d.csv")
    np.testing.assert_array_equal(values(found), NUMBERS.astype(np.float32))
    assert found.labels is None
    with pytest.raises(UsageError, match="a sample has 5 values, but the model takes 4"):
        read(text(header=False).encode(), spec(4), name="d.csv")


def test_y_is_an_axis_where_the_input_takes_all_columns() -> None:
    data = b"x,y,z\n0.5,1,0\n1.5,0,1\n"
    found = read(data, spec(3), name="d.csv")
    np.testing.assert_array_equal(values(found), [[0.5, 1, 0], [1.5, 0, 1]])
    assert found.labels is None
    labelled = read(data.replace(b"z", b"w"), spec(2), output=THREE, name="d.csv")
    assert labelled.labels is not None
    assert labelled.labels.tolist() == [1, 0]


@pytest.mark.parametrize(
    ("data", "words"),
    [
        ("1.234;5\n2.345;6\n", r"line 1: '1\.234' may have a decimal mark or"),
        ("a;b\n7;5\n2,345;6\n", r"line 3: '2,345' may have a decimal"),
        ('"7","5"\n"2,345","6"\n', r"line 2: '2,345' may have a decimal"),
        ("0.5;1\n0,5;1\n", r"line 1: '0\.5' and line 2: '0,5' have different decimal marks"),
        ("1.000,5;1\n12.34;1\n", "have different decimal marks"),
        ("a,b\n1,2\n3,\n", r"line 3 holds nothing, in column 2 'b'"),
        ("a,b\n1,2\n3,n/a\n", r"line 3 holds 'n/a', not a number, in column 2 'b'"),
        ("a;b\n15%;2\n", r"line 2 holds '15%', not a number, in column 1 'a'"),
        ("a;b\n1'23.5;2\n", r"line 2 holds .1'23\.5., not a number"),
        ("a,b\n1,2\n#DIV/0!,3\n", r"line 3 holds '#DIV/0!', not a number"),
        ("a,b\n1,2\n3,4,5\n6,7\n", r"line 3 has 3 columns, not 2"),
        ("a,b\n1,2\n3\n6,7\n", r"line 3 has 1 columns, not 2"),
        ("a,b\n1,nan\n", "holds NaN or infinity"),
        ("a,b\n", "holds no numbers"),
        ("\n\n", "holds no numbers"),
        ("", "it is empty"),
    ],
)
def test_ambiguous_or_invalid_table_error_names_its_line(data: str, words: str) -> None:
    with pytest.raises(UsageError, match=words) as caught:
        read(data.encode(), spec(2), name="d.csv")
    assert len(caught.value.reasons) == 1


@pytest.mark.parametrize(
    "text", ["a,b,label\n1.5,,0\n,2,1\n", "a;b;label\n1,5;NA;0\nnan;2;1\n"], ids=["pandas", "R"]
)
def test_missing_values_are_read_for_a_model_that_handles_them(text: str) -> None:
    found = read(text.encode(), spec(2), name="d.csv", gaps=True)
    np.testing.assert_array_equal(values(found), [[1.5, np.nan], [np.nan, 2]])
    # A farm's client checks it before any model is known.
    check_file(text.encode(), "d.csv", need_labels=True)
    with pytest.raises(UsageError, match=r"line 2 holds .*, in column 2 'b'"):
        read(text.encode(), spec(2), name="d.csv")
    with pytest.raises(UsageError, match=r"sample 1 .* NaN or infinity, or a number beyond"):
        read(b"a,b\n1,\n,inf\n", spec(2), name="d.csv", gaps=True)


def test_a_point_between_commas_is_a_decimal_point() -> None:
    found = read(b"1.234,2.345\n", spec(2), name="d.csv")
    np.testing.assert_array_equal(values(found), np.float32([[1.234, 2.345]]))


def test_long_table_is_read_only_up_to_the_sample_limit() -> None:
    long = "a,b\n" + "".join(f"{i},0.5\n" for i in range(200_000))
    found = read(long.encode() + b"broken", spec(2), name="d.csv", limit=3)
    assert values(found)[:, 0].tolist() == [0, 1, 2]


@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    st.lists(
        st.tuples(*[st.decimals(-9999, 9999, places=places) for places in (3, 3, 1)]),
        min_size=1,
        max_size=4,
    ),
    st.sampled_from([(",", "."), (";", ","), (";", "."), ("\t", ","), ("\t", "."), (" ", ".")]),
    st.booleans(),
    st.booleans(),
)
def test_no_table_is_misread(
    rows: list[tuple[Decimal, ...]], marks: tuple[str, str], header: bool, grouped: bool
) -> None:
    """Written in any country's way it comes back as it was, or is asked about."""
    separator, decimal = marks
    grouping = {",": "", " ": ""}.get(separator, "." if decimal == "," else ",") if grouped else ""

    def cell(number: Decimal) -> str:
        written = f"{number:,}" if grouping else f"{number}"
        return written.translate(str.maketrans({",": grouping, ".": decimal}))

    lines = [separator.join(map(cell, row)) for row in rows]
    text_ = "\n".join([separator.join("abc"), *lines] if header else lines)
    try:
        found = read(text_.encode(), spec(3), name="d.csv")
    except UsageError as error:
        assert "may have a decimal mark" in str(error)  # noqa: PT017 - most are read
        return
    np.testing.assert_array_equal(values(found), np.array(rows, np.float64).astype(np.float32))


@pytest.mark.parametrize("separator", [",", ";", " "])
def test_table_with_one_picture_per_line_is_read(separator: str) -> None:
    numbers = np.random.default_rng(3).random((3, 96 * 96 * 3)).round(6)
    lines = (separator.join(f"{value:.6f}" for value in row) for row in numbers)
    found = read("\n".join(lines).encode(), spec(96, 96, 3), name="d.csv")
    np.testing.assert_array_equal(values(found).reshape(3, -1), numbers.astype("f4"))


def test_a_model_finds_its_columns_by_headings_that_cells_spell_differently() -> None:
    spec = TensorSpec(name="area (m²),volume (m³)", shape=(1, 2), dtype="float32")
    samples = load_samples("volume (m³),area (m²)\n3,2\n30,20\n".encode(), "d.csv", [spec]).samples
    assert [sample[0].tolist() for sample in samples] == [[[2, 3]], [[20, 30]]]
