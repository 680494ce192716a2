"""Keeps the names of a classifier's classes, which its numeric outputs do not show.

They are embedded in the model's file as a *mark*: plain text that a regular expression finds in
the file's bytes. Quantisation copies the mark, and the names reach the compiled module's record.
Labels may then be given by name.

A model's *own* names are those that it had before the user gave others.
"""

from __future__ import annotations

import json
import re
from array import array
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import count

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.classes import MAX_CLASSES
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import fold_name

INDEX_SUFFIX = "_class_place"
"""The name suffix of a model output that holds an index into the list of class names."""
JSON_STRING = rb'"(?:[ !#-\[\]-~]|\\["\\bfnrt]|\\u[0-9a-f]{4})*+"'
"""The pattern of a string as `json.dumps` writes it."""
_MARK = "classes by tinymlaas: "
_OWN_MARK = " in place of: "
_LIST = rb"(\[%b(?:, %b)*+\])" % (JSON_STRING, JSON_STRING)
_MARKED = re.compile(rb"%b%b(?:%b%b)?" % (_MARK.encode(), _LIST, _OWN_MARK.encode(), _LIST))
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}")
_DECISION = "decision by tinymlaas: a threshold;"
_DECIDED = re.compile(_DECISION.encode() + rb"(?: class ([01]) from (-?\d\.\d{8}e[+-]\d\d);)?")


@dataclass(frozen=True)
class Decision:
    """How a model chooses a label that need not be the class with the highest score.

    It chooses the class `class_index` if its probability is at least `threshold`. Without
    a `threshold` the rule is unknown, and only the model's label output shows the choice.
    """

    class_index: int = 1
    threshold: float | None = None

    def encode(self) -> str:
        """Return the text that embeds this in a model file."""
        if self.threshold is None:
            return _DECISION
        # Round to float32, as in the model. Nine significant digits preserve such a number.
        (single,) = array("f", [self.threshold])
        return f"{_DECISION} class {self.class_index:d} from {single:.8e};"


def read_decision(data: bytes) -> Decision | None:
    """Return the decision embedded in a model file; None if the highest score decides."""
    if (mark := _DECIDED.search(data)) is None:
        return None
    return Decision(int(mark[1]), float(mark[2])) if mark[1] else Decision()


class UserClassNames(tuple[str, ...]):
    """The user's names for a model's classes. Labels may also use the model's `own` names."""

    own: tuple[str, ...] = ()

    @classmethod
    def from_names(cls, user_names: Sequence[str], model_names: Sequence[str]) -> UserClassNames:
        """Return `user_names`, or else `model_names`, and remember the latter as `own`."""
        names = cls(choose_names(user_names, model_names))
        names.own = (
            model_names.own
            if isinstance(model_names, UserClassNames) and model_names.own
            else tuple(model_names)
        )
        return names


def encode_names(names: Sequence[str]) -> str:
    """Return the text that embeds class `names` in a model file; empty if there are none."""
    lists = ((_MARK, names), (_OWN_MARK, find_own_names(names)))
    return "".join(mark + json.dumps(list(name_list)) for mark, name_list in lists if name_list)


def read_embedded(data: bytes) -> tuple[str, ...]:
    """Return the class names embedded in a model file, in the order of its scores."""
    mark = _MARKED.search(data)
    if mark is None:
        return ()
    names = UserClassNames(json.loads(mark[1]))
    names.own = tuple(json.loads(mark[2] or "[]"))
    return names


def choose_names(user_names: Sequence[str] | None, model_names: Sequence[str]) -> tuple[str, ...]:
    """Return the class names that the user has given, or else the model's own.

    Raises:
        UsageError: they are its own in another order, which would exchange classes.
    """
    model_keys, user_keys = ([*map(fold_name, names)] for names in (model_names, user_names or ()))
    if model_keys != user_keys and sorted(model_keys) == sorted(user_keys):
        order = quote_argument(",".join(model_names)[:200])
        raise UsageError(f"--labels has the model's own classes in another order: give {order}")
    return tuple(user_names or model_names)


def are_output_numbers(names: Sequence[str], outputs: Sequence[TensorSpec]) -> bool:
    """Return whether `names` are numbers that an output holds itself, instead of their indices."""
    tells_class = any(
        output.size == 1 and "int" in output.dtype and not output.quantization
        for output in outputs
        if not output.name.endswith(INDEX_SUFFIX)
    )
    return tells_class and all(map(_NUMBER.fullmatch, names))


def find_label_numbers(names: Sequence[str], outputs: Sequence[TensorSpec]) -> tuple[int, ...]:
    """Return the number that an output gives for each class; nothing if that is its index.

    For a classifier of the classes 3, 5 and 7 it is (3, 5, 7), whatever the user calls them.
    """
    model_names = find_own_names(names) or names
    if len(model_names) != len(names) or not are_output_numbers(model_names, outputs):
        return ()
    numbers = tuple(map(int, model_names))
    return () if numbers == tuple(range(len(model_names))) else numbers


def index_by_output(names: Sequence[str], output: TensorSpec) -> Sequence[str]:
    """Return a list of class names that can be indexed with what `output` gives.

    It is empty if the output is a single value and the names are numbers themselves.
    """
    if output.size > 1 or output.name.endswith(INDEX_SUFFIX):
        return names
    if all(map(_NUMBER.fullmatch, names)):
        return ()
    name_by_number = dict(zip(find_label_numbers(names, [output]), names, strict=False))
    if not name_by_number:
        return names
    return [
        name_by_number.get(number, str(number))
        for number in range(min(max(name_by_number) + 1, MAX_CLASSES))
    ]


def display_names(
    names: Sequence[str], outputs: Sequence[TensorSpec], classes: Collection[int]
) -> dict[int, str]:
    """Return a display name for each of the class numbers in `classes`.

    A class is called by its number unless all the numbers have `names`; see `find_label_numbers`.
    """
    name_by_number = dict(zip(find_label_numbers(names, outputs) or count(), names, strict=False))
    if are_output_numbers(names, outputs) or not all(
        number in name_by_number for number in classes
    ):
        return {number: str(number) for number in classes}
    return {number: name_by_number[number] for number in classes}


def find_own_names(names: Sequence[str]) -> tuple[str, ...]:
    """Return the model's own names for its classes, if the user's `names` have replaced them."""
    return names.own if isinstance(names, UserClassNames) and names.own != tuple(names) else ()
