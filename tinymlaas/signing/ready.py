"""Defines the line that a signer prints at its start: the paths of its key, or an error."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Protocol


@dataclass(frozen=True)
class KeyState:
    """Where the key is, and whether it was `created` just now; or what is `wrong`."""

    private_path: str = ""
    public_path: str = ""
    created: bool = False
    wrong: tuple[str, ...] = ()

    def line(self) -> str:
        """Return it as one line."""
        return json.dumps(asdict(self))

    @classmethod
    def read(cls, line: str) -> KeyState | None:
        """Return what `line` says, None if it is no such line."""
        try:
            value = json.loads(line)
            return cls(**{**value, "wrong": tuple(value["wrong"])})
        except (ValueError, TypeError, KeyError):
            return None


class CreatedKey(Protocol):
    """A key that may have been made just now: where its halves lie."""

    @property
    def created(self) -> bool:
        """Whether it was."""

    @property
    def private_path(self) -> str | Path:
        """The file of the private key."""

    @property
    def public_path(self) -> str | Path:
        """The file of the public key."""


def notice(key: CreatedKey | None) -> tuple[str, ...]:
    """Return what the one who made `key` just now must know; nothing if it was there."""
    if key is None or not key.created:
        return ()
    return (
        f"made a development signing key, {key.private_path} (keep it secret); "
        f"others verify your modules with {key.public_path}",
    )
