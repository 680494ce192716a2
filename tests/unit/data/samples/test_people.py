"""People are recognised by the same words everywhere, and other columns are offered."""

from __future__ import annotations

import pytest

from tests.support.samples.logs import noise, read, to_lines, write
from tinymlaas.data.samples.naming import PERSON_WORDS

OFFER = "--group-column"


def write_logs(folder, heading, cells):
    for at in range(6):
        lines = (f"{line},{cells[at // 2]}" for line in to_lines(noise(at)))
        write(folder / f"{'ab'[at % 2]}/{at}.csv", f"x,y,z,{heading}", *lines)


@pytest.mark.parametrize("place", ["column", "path", "list"])
@pytest.mark.parametrize("word", PERSON_WORDS.split("|"))
def test_each_word_for_a_person_gives_groups(word, place, tmp_path):
    if place == "column":
        write_logs(tmp_path, f"{word.title()} Number", (7, 3, 12))
    else:
        rows = []
        for at in range(6):
            label = "ab"[at % 2]
            name = f"{label}/{word}{at // 2}_{at}.csv" if place == "path" else f"{at}.csv"
            write(tmp_path / name, "x,y,z", *to_lines(noise(at)))
            rows.append(f"{name},{label},{at // 2}")
        if place == "list":
            write(tmp_path / "labels.csv", f"filename,label,{word}_id", *rows)
    data = read(tmp_path)
    assert (data.has_named_groups, len(data.groups), data.axes) == (True, 3, ("x", "y", "z"))


@pytest.mark.parametrize("cells", [(7, 3, 12), ("Ada", "Bo", "Cy")])
def test_a_dropped_column_that_could_name_people_is_offered(cells, tmp_path):
    write_logs(tmp_path, "who is", cells)
    assert any(f'{OFFER} "who is"' in note for note in read(tmp_path).notes)
    data = read(tmp_path, group_column="who is")
    assert len(data.groups) == 3
    assert not any(OFFER in note for note in data.notes)


def test_a_tables_repeated_ids_are_offered_but_not_the_numbers_of_its_rows(tmp_path):
    rows = to_lines(range(100), [at // 10 for at in range(100)], noise(0))
    lines = (f"{row},{'ab'[at % 2]}" for at, row in enumerate(rows))
    file = write(tmp_path / "t.csv", "row_id,nurse_id,u,v,w,label", *lines)
    (note,) = (note for note in read(file, table=True).notes if OFFER in note)
    assert note.endswith(f"give {OFFER} nurse_id")


@pytest.mark.parametrize("cells", [(1, 1, 1), ("mg", "mg", "mg"), (0.5, 0.7, 0.9)])
def test_a_column_that_tells_nobody_apart_is_not_offered(cells, tmp_path):
    write_logs(tmp_path, "extra", cells)
    assert not any(OFFER in note for note in read(tmp_path).notes)


@pytest.mark.parametrize("rows_per_turn", [1, 33])
def test_names_are_offered_although_the_first_is_also_the_last(rows_per_turn, tmp_path):
    names = (("Ann", "Bo", "Cy")[at // rows_per_turn % 3] for at in range(100))
    rows = zip(to_lines(noise(0)), names, "ab" * 50, strict=True)
    file = write(tmp_path / "t.csv", "u,v,w,nurse,label", *map(",".join, rows))
    assert any(f"{OFFER} nurse" in note for note in read(file, table=True).notes)
