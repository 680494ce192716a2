import pytest

from tinymlaas import sandbox


@pytest.fixture
def own_tmp(tmp_path, monkeypatch):
    """A folder that all temporary files of this process go to.

    TMPDIR stays: with another one, this process would start zygotes that outlive the test.
    """
    sandbox.start_fork_server()  # the zygote and its folder stay, and may not exist yet
    folder = tmp_path / "tmp"
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    return folder
