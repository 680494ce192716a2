"""Maps the labels in a user's recordings to an event detector's classes, or to background."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import MAX_IGNORED
from tinymlaas.contract.text import fold_name
from tinymlaas.data.evaluate.text import name_list

# Usual names, after `_normalise`, for "no event" and for "the event".
_BACKGROUND = re.compile(
    "(background|ambient|backgroundnoise|noise|silence|unknown|other|negative|neg|none|idle|normal"
    "|no[nt]?(wake|wakeword|keyword|speech|event))s?"
)
_POSITIVE = re.compile("(positive|pos|wake|wakeword|keyword|hotword|event|target)s?")
_NUMBER = re.compile("-?[0-9]{1,18}")


def _normalise(name: str) -> str:
    """Return a name without case and punctuation, so that ``Hey Jarvis`` is ``hey_jarvis``."""
    return re.sub(r"[\W_]", "", fold_name(name))


def is_background_name(name: str) -> bool:
    """Return whether a class's name, such as ``silence`` or ``idle``, says that it is no event."""
    return _BACKGROUND.fullmatch(_normalise(name)) is not None


def background_classes(count: int, names: Sequence[str]) -> tuple[str, ...]:
    """Return the classes that a detector should ignore, as far as their names tell.

    Of two classes without names, the first is the background by custom.
    """
    if len(names) != count or count == 1:
        return ("0",) if count == 2 else ()
    background_names = tuple(name for name in names[:MAX_IGNORED] if is_background_name(name))
    return background_names if len(background_names) < count else ()


@dataclass(frozen=True)
class DetectorClasses:
    """The classes of an event detector: their `count`, their `names`, and the `ignored` ones.

    A single score may have two names, of which the second is for a high score.
    """

    count: int
    names: Sequence[str]
    ignored: Collection[int]

    @property
    def _only_reportable_class(self) -> int | None:
        """The only class that the detector can report, or None if there are several."""
        active = [number for number in range(self.count) if number not in self.ignored]
        return active[0] if len(active) == 1 else None

    def _lookup(self, label: str) -> int | None:
        """Return the class that `label` names; -1 for the negative class of a single score."""
        # A single score is class 0 here, but the user's second name, or the label 1.
        shift = int(self.count == 1 and len(self.names) == 2)
        # An exact match is preferred to one that ignores case and punctuation.
        for normaliser in (str, _normalise):
            if normaliser(label) and normaliser(label) in (
                names := list(map(normaliser, self.names))
            ):
                return names.index(normaliser(label)) - shift
        if not re.fullmatch("[0-9]{1,4}", label):
            return None
        number = int(label) - int(self.count == 1)
        return number if number < self.count else None

    def _map_numeric_labels(self, rows: Collection[str]) -> dict[str, int]:
        """Return the class of each number among the labels of `rows`; -1 if it has none.

        If the class names are numbers, a label is read as a name, unless it only fits as an index.
        """
        numbers = {label: int(label) for label in rows if _NUMBER.fullmatch(label)}
        # A single score is class 0 here, but the label 1 for the user.
        shift = int(self.count == 1)
        names = list(self.names)
        fit_as_indices = all(0 <= number < self.count + shift for number in numbers.values())
        names_are_numbers = len(names) == self.count + shift and all(map(_NUMBER.fullmatch, names))
        if names_are_numbers and (numbers.keys() <= set(names) or not fit_as_indices):
            return {
                label: names.index(label) - shift if label in names else -1 for label in numbers
            }
        return {
            label: n - shift if 0 <= n - shift < self.count else -1 for label, n in numbers.items()
        }

    def map_labels_to_classes(
        self,
        marked: Collection[str],
        folders: Collection[str],
        positive: Sequence[str],
        rows: Collection[str] = (),
    ) -> tuple[dict[str, int | None], list[str]]:
        """Return the class of each label, or None for background, and remarks on what was assumed.

        Args:
            marked: The labels in files of events.
            folders: The names of folders of clips.
            positive: What the user has stated: patterns of labels, each perhaps with ``=CLASS``.
            rows: The labels in the rows of logs. An empty one is left out.

        Raises:
            UsageError: it is not clear which labels are events, or `positive` fits none.
        """
        labels = sorted({*marked, *folders, *filter(None, rows)})
        # A label's class is what the user has stated, or else the class that it names or numbers.
        class_of_row_label = self._map_numeric_labels(rows)
        stated_classes = self._map_positives(labels, positive)
        class_of_label = dict[str, int | None]()
        unknown = []
        other_numeric_labels = {
            text for text in labels if text.isdecimal() and text not in self.names
        }
        other_numeric_labels -= class_of_row_label.keys()
        # If some number is no class, then labels such as 1, 2, 3 only count the events.
        numbers_count_events = any(self._lookup(digits) is None for digits in other_numeric_labels)
        for label in labels:
            named_class = (
                None
                if numbers_count_events and label in other_numeric_labels
                else class_of_row_label.get(label, self._lookup(label))
            )
            number = stated_classes.get(label, named_class)
            if (
                number is None
                and not positive
                and (not label or _POSITIVE.fullmatch(_normalise(label)))
            ):
                number = self._only_reportable_class
            class_of_label[label] = (
                None if number is None or number < 0 or number in self.ignored else number
            )
            if number is None and not is_background_name(label):
                unknown.append(label)
        # Unknown labels count as background if the user has stated the events, if another label is
        # an event, or if there is just one folder. A single one may otherwise be the event itself.
        if not unknown or positive:
            return class_of_label, []
        lone_folder = len(labels) == 1 and not marked and not rows
        if any(number is not None for number in class_of_label.values()) or lone_folder:
            remark = (
                f"{name_list(unknown)}: not among the module's classes, so counted as background"
            )
            return class_of_label, [f"{remark}; to change that, use --positive"]
        if len(unknown) == 1 and self._only_reportable_class is not None:
            class_of_label[unknown[0]] = self._only_reportable_class
            return class_of_label, [
                f"{name_list(unknown)} is assumed to be the event that the detector should find"
            ]
        has = f"it has {name_list(self.names)}" if self.names else "it has no names for them"
        example = "LABEL" if self._only_reportable_class is not None else "LABEL=CLASS"
        raise UsageError(
            f"the labels {name_list(unknown)} are not classes of the module ({has}). Say which are "
            f"events with --positive {example}, where * stands for any text"
        )

    def _map_positives(self, labels: Sequence[str], positive: Sequence[str]) -> dict[str, int]:
        """Return the class of each label that ``--positive`` matches, or raise UsageError."""
        class_of_label: dict[str, int] = {}
        for text in positive:
            # A text that is itself a label is not split, even if it has an equals sign.
            pattern, equals, name = text.rpartition("=") if text not in labels else ("", "", "")
            pattern = pattern if equals else text
            number = self._lookup(name) if equals else self._only_reportable_class
            if number is None and not equals:  # then the labels must be classes themselves
                named_classes = {
                    label: self._lookup(label) for label in _labels_matching(labels, pattern)
                }
                if named_classes and all(
                    n is not None and n not in self.ignored for n in named_classes.values()
                ):
                    class_of_label |= {
                        label: n for label, n in named_classes.items() if n is not None
                    }
                    continue
            if number is None or number < 0 or number in self.ignored:
                has = name_list(self.names) or f"0 to {max(self.count - 1, 1)}"
                raise UsageError(
                    f"--positive {text[:80]}: write LABEL=CLASS with a class that is not ignored; "
                    f"the module has {has}"
                )
            if not (matching_labels := _labels_matching(labels, pattern)):
                has = f"they are {name_list(labels)}" if labels else "the recordings have none"
                raise UsageError(f"--positive {text[:80]}: no label or folder has that name; {has}")
            class_of_label |= dict.fromkeys(matching_labels, number)
        return class_of_label


def _labels_matching(labels: Sequence[str], pattern: str) -> list[str]:
    return [
        label
        for label in labels
        if label == pattern or fnmatchcase(fold_name(label), fold_name(pattern))
    ]
