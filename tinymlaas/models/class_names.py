"""Keeps the names of a classifier's classes, which its numeric outputs do not show.

They travel as a mark in the text of the model's file, so also through quantisation, and reach the
module's archive as a JSON list. Labels may then be given by name.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence

from tinymlaas.contract.errors import UsageError

CLASSES_PATH = "verify/classes.json"
PLACE = "_class_place"
"""Ends the name of an output that gives the place of its class among the names."""
_MARK = "classes by tinymlaas: "
_NAME = rb'"(?:[ !#-\[\]-~]|\\["\\bfnrt]|\\u[0-9a-f]{4})*+"'  # as `json.dumps` writes one
_MARKED = re.compile(rb"%b(\[%b(?:, %b)*+\])" % (_MARK.encode(), _NAME, _NAME))


def mark(names: Sequence[str]) -> str:
    """Return the text for a model's file; it is empty without `names`."""
    return _MARK + json.dumps(list(names)) if names else ""


def of_model(data: bytes) -> tuple[str, ...]:
    """Return the names that are marked in a model's file, in the order of its scores."""
    found = _MARKED.search(data)
    return tuple(json.loads(found[1])) if found else ()


def chosen(given: Sequence[str] | None, own: Sequence[str]) -> tuple[str, ...]:
    """Return the names that a user has `given`, or else the model's `own`.

    Raises:
        UsageError: they are its own in another order, which would exchange classes.
    """
    ours, theirs = ([name.casefold() for name in each] for each in (own, given or ()))
    if ours != theirs and sorted(ours) == sorted(theirs):
        order = ",".join(own)[:200]
        raise UsageError(f"--labels has the model's own classes in another order: give {order!a}")
    return tuple(given or own)


def members(names: Sequence[str]) -> dict[str, bytes]:
    """Return the archive's file for `names`, if there are any."""
    return {CLASSES_PATH: json.dumps(list(names)).encode()} if names else {}


def of_archive(files: Mapping[str, bytes]) -> tuple[str, ...]:
    """Return the names in an archive's `files`."""
    return of_model(_MARK.encode() + files.get(CLASSES_PATH, b""))
