"""Tests an installation, a farm, a compiler plugin or a chip's profile, and says what to mend."""
