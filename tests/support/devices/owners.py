"""The owner of a fleet, with a folder of keys and a module that is compiled already."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tinymlaas.client.jobs.fleet_images import ImageMaker
from tinymlaas.module.image import Image
from tinymlaas.module.signing import key_folder, own_keyring
from tinymlaas.module.signing.keys import LocalSigner, PublicKey
from tinymlaas.module.signing.provenance import pool_builder


class ReadyMaker(ImageMaker):
    """Signs and checks as the client does, but has no farm: every model gives `made`."""

    def __init__(self, made: Image, remarks: list[str]) -> None:
        super().__init__(None, None, None, remarks)
        self.made = made

    def make(self, *_: object) -> list[Image]:
        return [self.made]


class Owner:
    """Does what the commands `tinymlaas keys …` do, in the folder that the client will use."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        monkeypatch.setenv("TINYMLAAS_KEYS", str(folder))
        self.first = self.new()

    @property
    def root(self) -> PublicKey:
        return key_folder.root_key(self.folder).signer.public_key

    def signer(self, name: str = "local") -> LocalSigner:
        return key_folder.signing_key(self.folder, pool_builder(name)).signer

    def new(self, name: str = "local") -> LocalSigner:
        own_keyring.create_key(self.folder, pool_builder(name), None, datetime.now(UTC))
        return self.signer(name)

    def rotate(self, name: str = "local", days: int = 30) -> LocalSigner:
        overlap = timedelta(days=days)
        own_keyring.rotate(self.folder, pool_builder(name), overlap, None, datetime.now(UTC))
        return self.signer(name)

    def revoke(self, signer: LocalSigner) -> None:
        own_keyring.revoke(self.folder, signer.public_key.key_id, "stolen", datetime.now(UTC))
