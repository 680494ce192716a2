import pytest


@pytest.fixture
def own_tmp(tmp_path, monkeypatch):
    """A folder that all temporary files of this process go to.

    TMPDIR stays: with another one, this process would start zygotes that outlive the test.
    """
    folder = tmp_path / "tmp"
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    return folder
