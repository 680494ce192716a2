"""Writes the reference page of the codes of notes, reasons and hints."""
# ruff: noqa: E501 - the page has one sentence on each line

from __future__ import annotations

import re

from tinymlaas.contract.codes import GENERAL_CODES, Code
from tinymlaas.contract.levels import ERRORS, LEVELS

HEAD = """\
# Codes of messages

The wording of notes, reasons and hints may change, so let your program read their codes.

In `--json` and the [HTTP API](../service/http-api.md), an object lists those of its sentences in `codes`:

```json
{"code": "not-timed", "level": "informs", "text": "the candidates could not be timed: …", "fields": {"why": "…"}}
```

`text` is the sentence as it stands in `notes`, `reasons`, `hints` or another field of that object.
In Python each sentence is a string, and `tinymlaas.code_of(sentence)` returns its code, and `tinymlaas.level_of(sentence)` its level.
[Farm messages](messages.md) have `codes` beside their sentences, and those of notes in `notecodes`.
In a sentence, control characters are escaped.
The value of an option is quoted for the shell (on Windows, `cmd.exe`).
`fields` have the names unchanged.

Expect new codes and fields, and sentences without a code, such as those of old records.

## Levels

Each code has one level, on the command line, in Python, over HTTP and AMQP, and on the page.

| level | typical cases | what happens |
| --- | --- | --- |
| `stops` | there is an error, the result is known to be wrong for its purpose, a limit is missed or cannot be checked, or a figure is known to mislead | another candidate wins, such as the float module, or the job or command does not succeed |
| `warns` | there is a doubt but no evidence, as with few samples, or you have accepted a flaw | the job goes on, and the command line prints the note before those that inform |
| `informs` | a convention was followed, a choice was made, or there is advice | a note |

If you can overrule a code that stops, its sentence names the option, such as `--accept-loss`.
`tinymlaas train` still writes a module that it rejects for its figures, so that you can look at it.
"""
GENERAL = """
## General codes

A message without a code of its own has that of its error or of its source.
A later version may give it a more specific one.

| code | level | meaning |
| --- | --- | --- |
"""


def page() -> str:
    """Return the page: the specific codes with their sentences, then the general ones."""
    parts = [HEAD, "\n## Specific codes\n\n| code | level | sentence, with its `{fields}` |\n"]
    parts.append("| --- | --- | --- |\n")
    for kind in sorted(Code, key=lambda each: each.code):
        sentence = re.sub(r"\{(\w+)[^}]*\}", r"{\1}", kind.value)
        parts.append(f"| `{kind.code}` | {LEVELS[kind.code]} | `{sentence}` |\n")
    meanings = dict(GENERAL_CODES)
    for error in ERRORS:
        summary = (error.__doc__ or "").partition("\n")[0].partition(". ")[0]
        meanings.setdefault(error.code, summary)
    rows = (
        f"| `{code}` | {LEVELS[code]} | {text.rstrip('.')}. |\n"
        for code, text in sorted(meanings.items())
    )
    return "".join([*parts, GENERAL, *rows])
