"""git adds no secret from the folders that tinymlaas creates in a user's repository."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tinymlaas.farm.services.state import lock_state_folder
from tinymlaas.module.signing import key_folder
from tinymlaas.storage.directory import DirectoryStore


def list_added_files(repository: Path) -> list[str]:
    git = ["git", "-C", str(repository)]
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "add", "--all"], check=True)
    return subprocess.check_output([*git, "ls-files"], text=True).split()


def test_git_adds_only_public_keys(tmp_path: Path) -> None:
    (tmp_path / "farm").mkdir()
    with lock_state_folder(tmp_path / "farm"):
        (tmp_path / "farm" / "operator.env").write_text("AWS_SECRET_ACCESS_KEY=secret")
    DirectoryStore(tmp_path / "store")
    (tmp_path / "store" / "device.json").write_text("a pre-shared key")
    key = key_folder.signing_key(tmp_path / "keys")
    assert key.private_path.exists()
    assert list_added_files(tmp_path) == ["keys/.gitignore", f"keys/{key.public_path.name}"]


def test_users_own_folder_is_not_hidden_from_git(tmp_path: Path) -> None:
    (tmp_path / "main.c").touch()
    with lock_state_folder(tmp_path):
        assert "main.c" in list_added_files(tmp_path)
