"""Lends a process's temporary credentials to its children, so that each need not fetch its own."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, repr=False)
class TemporaryCredentials:
    """Temporary credentials, as a provider for botocore. `expiry` is in ISO 8601."""

    access_key: str
    secret_key: str
    token: str | None
    expiry: str

    # botocore identifies a provider of credentials by these two names.
    METHOD = CANONICAL_NAME = "lent"

    @staticmethod
    def from_botocore(credentials: Any) -> TemporaryCredentials | None:
        """Return botocore's `credentials`, renewed if that is due; None if they do not expire.

        Raises:
            Exception: botocore's, if they cannot be renewed.
        """
        if not hasattr(credentials, "refresh_needed"):
            return None
        # The first call renews the credentials if that is due. The expiry, which has no public name
        # in botocore, is read before the keys: another renewal then makes it too early, never late.
        credentials.get_frozen_credentials()
        expiry = getattr(credentials, "_expiry_time", None)
        keys = credentials.get_frozen_credentials()
        return expiry and TemporaryCredentials(
            keys.access_key, keys.secret_key, keys.token, expiry.isoformat()
        )

    def load(self) -> Any:
        """Return these credentials as botocore's refreshable ones, which renew before
        they expire.
        """
        from botocore.credentials import RefreshableCredentials

        return RefreshableCredentials.create_from_metadata(self._metadata(), _load_own, self.METHOD)

    def _metadata(self) -> dict[str, str | None]:
        keys = {"access_key": self.access_key, "secret_key": self.secret_key}
        return {**keys, "token": self.token, "expiry_time": self.expiry}


def _load_own() -> dict[str, str | None]:
    """Fetch credentials for this process itself; botocore calls this to renew the lent ones."""
    from botocore.exceptions import CredentialRetrievalError

    from tinymlaas.storage.s3_session import RoutedSession

    credentials = TemporaryCredentials.from_botocore(RoutedSession().get_credentials())
    if credentials is None:
        raise CredentialRetrievalError(
            provider=TemporaryCredentials.METHOD,
            error_msg="no new temporary credentials are available",
        )
    return credentials._metadata()
