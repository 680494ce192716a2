"""Rewrites the options that a message names, for users who are not on the command line.

All parts write their messages with flags, because a result is stored once for all its readers.
Each other interface passes them through its `OptionSyntax`: ``add --max-loss 1%`` becomes
``add max_loss="1%"`` in Python. The web page has its own, in ``web/app/hints.js``.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass

from tinymlaas.contract.codes import with_text
from tinymlaas.contract.options import OPTIONS, flag

_NAMES = {flag(name): name for name in OPTIONS}
# The word after a flag is its value if it cannot be a word of the sentence: it has a digit, = or /,
# is a placeholder in capitals, or is one of the few values that are plain words.
_WORDS = "native|cmsis-nn|tvm|auto|all|latency|flash|ram|none"
_VALUE = rf"[^\s;()'\"`]*[\d=/][^\s;()'\"`]*|[A-Z]{{2,}}[\w.]*|(?:{_WORDS})\b"
_TOKEN = re.compile(
    r"(?P<command>['`]tinymlaas [^'`]*['`])"  # a command to type stays a command
    rf"|(?<![\w'\"/-])(?P<flag>--[a-z][a-z0-9-]*)(?![\w=])(?: (?!--)(?P<value>{_VALUE}))?"
    r"(?P<more> (?=--[a-z]))?"
)


@dataclass(frozen=True)
class OptionSyntax:
    """The syntax of options in one interface: its `quote` for strings, and its word for `true`."""

    quote: str
    true: str

    def __call__(self, message: str, parameters: Collection[str] = ()) -> str:
        """Return `message` with the flags of a job's options, and of `parameters`, rewritten.

        Other flags stay, since only the command line has them.
        """
        text = _TOKEN.sub(lambda found: self._rewrite_option(found, parameters), message)
        return with_text(message, text)

    def _rewrite_option(self, found: re.Match[str], parameters: Collection[str]) -> str:
        if found["command"]:
            return found[0]
        own = found["flag"][2:].replace("-", "_")
        if own == "no_sandbox" and "sandbox" in parameters:
            return found[0].replace(found["flag"], "sandbox=False")
        name = own if own in parameters else _NAMES.get(found["flag"])
        if name is None:
            return found[0]
        separator = ", " if found["more"] else ""
        given = found["value"] or ""
        if name in OPTIONS and isinstance(OPTIONS[name].default, bool):
            return f"{name}={self.true} {given}".rstrip() + separator
        value = given.rstrip(".,:")
        if not value:
            return f"`{name}`{separator}"
        quote = "" if re.fullmatch(r"\d+(\.\d+)?", value) else self.quote
        return f"{name}={quote}{value}{quote}{given.removeprefix(value)}{separator}"


PYTHON = OptionSyntax('"', "True")
TOML = OptionSyntax('"', "true")
HTTP = OptionSyntax("", "true")
