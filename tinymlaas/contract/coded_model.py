"""Carries the codes of messages in JSON, beside their sentences.

A message's code survives JSON in a `CodedModel`'s fields of the type `Sentences`. If the model has
a `DEFAULT_CODE`, its other sentences get that one. Codes also survive in the result or the error of
a sandboxed step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Annotated, Any, ClassVar, Self

from pydantic import Field, WrapValidator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import CodeLevel, FieldValue, Message, with_default_code
from tinymlaas.contract.levels import level_of


def _keep_code(value: object, validate: Callable[[object], str | None]) -> str | None:
    """Validate a sentence, but keep a `Message`, which pydantic would turn into a plain string."""
    text = validate(value)
    return value if isinstance(value, Message) else text


_KEEP_CODE = WrapValidator(_keep_code)
Sentence = Annotated[str, _KEEP_CODE]
OptionalSentence = Annotated[str | None, _KEEP_CODE]
Sentences = tuple[Sentence, ...]
"""The types of a `CodedModel`'s fields that hold notes, reasons or hints."""


class CodeEntry(Model):
    """The `code`, `level` and `fields` of the note, reason or hint whose sentence is `text`."""

    code: Annotated[str, Field(pattern=r"^[a-z0-9-]{1,64}$")]
    text: str
    fields: dict[str, FieldValue] = {}
    # Records of 0.7 and earlier lack it.
    level: CodeLevel = CodeLevel.INFORMS

    def __hash__(self) -> int:
        return hash(self.text)

    def to_message(self) -> Message:
        """Return the sentence with its code and fields attached."""
        message = Message(self.text, self.code, self.fields)
        message.sent_level = self.level
        return message


def entries_of(sentences: Iterable[str]) -> tuple[CodeEntry, ...]:
    """Return an entry for each distinct sentence that has a code."""
    coded = dict.fromkeys(sentence for sentence in sentences if isinstance(sentence, Message))
    return tuple(
        CodeEntry(
            code=message.code, text=message, fields=dict(message.fields), level=level_of(message)
        )
        for message in coded
    )


def attach_codes(sentences: Iterable[str], entries: Iterable[CodeEntry]) -> tuple[str, ...]:
    """Return `sentences`, where those without a code get that of their entry, if there is one."""
    message_by_text = {entry.text: entry.to_message() for entry in entries}
    return tuple(
        sentence if isinstance(sentence, Message) else message_by_text.get(sentence, sentence)
        for sentence in sentences
    )


class CodedModel(Model):
    """A model whose `codes` always list those of the messages in its `Sentences` fields."""

    DEFAULT_CODE: ClassVar[str] = ""  # if set, for the sentences that have none

    codes: tuple[CodeEntry, ...] = omittable(())

    def model_post_init(self, context: Any, /) -> None:
        """Attach the codes that were read to their sentences, and list those that were given."""
        # The model is frozen, so its fields are changed through its dictionary.
        values = self.__dict__
        sentences = list[str]()
        for name in _sentence_fields(type(self)):
            if value := values.get(name):
                single = isinstance(value, str)
                coded = attach_codes([value] if single else value, self.codes)
                if self.DEFAULT_CODE:
                    coded = with_default_code(coded, self.DEFAULT_CODE)
                values[name] = coded[0] if single else coded
                sentences += coded
        values["codes"] = entries_of(sentences) if sentences else ()

    def model_copy(self, *, update: Mapping[str, Any] | None = None, deep: bool = False) -> Self:
        """Return a copy with the fields in `update` replaced, and with `codes` to match."""
        copy = super().model_copy(update=update, deep=deep)
        copy.model_post_init(None)
        return copy


@cache
def _sentence_fields(kind: type[CodedModel]) -> tuple[str, ...]:
    return tuple(
        name
        for name, field in kind.model_fields.items()
        if field.annotation in (Sentences, Sentences | None) or _KEEP_CODE in field.metadata
    )
