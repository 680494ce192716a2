"""What the commands for jobs say if no farm is configured."""

import pytest

from tinymlaas.cli.jobs import _open_farm_client
from tinymlaas.contract.errors import UsageError
from tinymlaas.system import settings


def test_error_names_both_ways_to_reach_a_farm(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (*settings.REQUIRED, settings.AMQP_FILE_VARIABLE, settings.API_URL_VARIABLE):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(UsageError, match=r"--farm URL .* or set TINYMLAAS_AMQP_URL.*'\. DIR/env'"):
        _open_farm_client(tenant=None, farm=None)
