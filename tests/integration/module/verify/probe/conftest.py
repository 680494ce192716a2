import pytest

from tinymlaas.module.verify.probe import timing


@pytest.fixture
def quick_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Measure the clock only briefly: that of a simulator means nothing anyway."""
    monkeypatch.setattr(timing, "CLOCK_SECONDS", 0.05)
