from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.scheduler.services import Laptop
from tinymlaas.system.settings import Settings


@pytest.fixture
def shared_service(common: Path, cache: Path) -> Callable[..., Laptop]:
    """Make services on the store that all have: whatever of them built it, it is built once."""

    def make(*compilers: Path) -> Laptop:
        return Laptop(Settings(common / "store", cache, common / "keys", compilers))

    return make
