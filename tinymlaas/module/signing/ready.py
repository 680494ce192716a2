"""Defines the line that a signer prints at its start: the paths of its key, or an error."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Protocol


@dataclass(frozen=True)
class StartReport:
    """The signing process's start-up report: the paths of its key, or why it cannot start.

    `created` is True if the key was just generated, and `wrong` holds the error messages.
    """

    private_path: str = ""
    public_path: str = ""
    created: bool = False
    wrong: tuple[str, ...] = ()

    def to_json_line(self) -> str:
        """Serialise the signer's start-up report as one line of JSON."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json_line(cls, line: str) -> StartReport | None:
        """Parse the signer's start-up report from a line of JSON; None if it is malformed."""
        try:
            value = json.loads(line)
            return cls(**{**value, "wrong": tuple(value["wrong"])})
        except (ValueError, TypeError, KeyError):
            return None


class CreatedKey(Protocol):
    """The file paths of a signing key pair, and whether the pair was just generated."""

    @property
    def created(self) -> bool:
        """Whether the signing key was just generated, rather than found on disk."""

    @property
    def private_path(self) -> str | Path:
        """The file of the private key."""

    @property
    def public_path(self) -> str | Path:
        """The file of the public key."""


def new_key_notice(key: CreatedKey | None) -> tuple[str, ...]:
    """Return the message that tells the user of a newly generated signing key, if `key` is new."""
    if key is None or not key.created:
        return ()
    return (
        f"made a development signing key, {key.private_path} (keep it secret); "
        f"others verify your modules with {key.public_path}",
    )
