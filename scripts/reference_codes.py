"""Writes the reference page of the codes of notes, reasons and hints."""

from __future__ import annotations

import re

from tinymlaas.contract import errors
from tinymlaas.contract.codes import GENERAL_CODES, Code

HEAD = """\
# Codes of messages

The wording of notes, reasons and hints may change, so let your program read their codes.

In `--json` and the [HTTP API](../http.md), an object lists those of its sentences in `codes`:

```json
{"code": "not-timed", "text": "the candidates could not be timed: …", "fields": {"why": "…"}}
```

`text` is the sentence as it stands in `notes`, `reasons`, `hints` or another field of that object.
In Python each sentence is a string, and `tinymlaas.code_of(sentence)` returns its code.
[Farm messages](messages.md) have `codes` in `additions`, and those of notes in `notecodes`.
In a sentence, control characters are escaped.
The value of an option is quoted for the shell (on Windows, `cmd.exe`).
`fields` have the names unchanged.

Expect new codes and fields, and sentences without a code, such as all that an older farm sends.
"""
GENERAL = """
## General codes

A message without a code of its own has that of its error or of its source.
A later version may give it a more specific one.

| code | meaning |
| --- | --- |
"""


def page() -> str:
    """Return the page: the specific codes with their sentences, then the general ones."""
    parts = [HEAD, "\n## Specific codes\n\n| code | sentence, with its `{fields}` |\n"]
    parts.append("| --- | --- |\n")
    for kind in sorted(Code, key=lambda each: each.code):
        sentence = re.sub(r"\{(\w+)[^}]*\}", r"{\1}", kind.value)
        parts.append(f"| `{kind.code}` | `{sentence}` |\n")
    meanings = dict(GENERAL_CODES)
    for error in vars(errors).values():
        if isinstance(error, type) and issubclass(error, errors.TinymlaasError) and error.code:
            summary = (error.__doc__ or "").partition("\n")[0].partition(". ")[0]
            meanings.setdefault(error.code, summary)
    rows = (f"| `{code}` | {text.rstrip('.')}. |\n" for code, text in sorted(meanings.items()))
    return "".join([*parts, GENERAL, *rows])
