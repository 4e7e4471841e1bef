"""Separates the credentials of a storage URI from its path, which ends up in handles, files, names and errors.

`storage.bucket.take_credentials` splits them off when a URI enters the package, and keeps them in `keyring`, an
in-memory table of this process (not the operating system's keyring). They are added back only to open the bucket.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote

from rayrdma.model.errors import UsageError

MAX_CREDENTIALS = 4
"""The number of credentials remembered per storage path. During a key rotation, jobs use different credentials."""
# Matches the "scheme://user:password@" prefix of a URI. A password may contain an unescaped "/", "?" or "@". A number
# after the colon is a port, except in s3:// and gs:// URIs, because a bucket has no port.
_USER_INFO = re.compile(r"(s3://|gs://|[^:/]+://(?![^:/?@]*:\d+(?:[/?]|$)))([^:/?@]*):([^@]*(?:@[^/?@]*(?=@))*)@")
_MISPLACED_CREDENTIALS = re.compile(r"(?!file:)\w+(?:://[^/?\[]*:(?!\d+(?:[/?]|$))|(?::/*|//)[^/?]*:(?!\d+/)[^?]*@)")
"""Matches a URI whose host is followed by a colon but no port, or that has credentials after a malformed scheme."""
_UNUSABLE_CREDENTIALS = re.compile(
    r"(?:\s+\w+|s3[an]|\w*[A-Z]\w*)://.*:.*@"  # credentials after a scheme that pyarrow cannot open
    # Credentials that were split at the wrong "@": no bucket or option name has a colon.
    r"|(?:s3|gs)://(?:[^/?]*|[^?]*\?[^=]*):.*@"
    r"|\w+://[^/?@]*%3[Aa][^/?@]*@"  # credentials whose colon is escaped
)
_OPTION_IN_PATH = re.compile(r"\w+://[^?]*&\w*(?:secret|key|token|password)\w*=", re.IGNORECASE)
_SECRET_OPTION = re.compile(r"secret|key|token|password|sig|credential", re.IGNORECASE)
_AZURE_SCHEMES = "abfs://", "abfss://"
_AZURE_OPTION = re.compile(r"\w+_authority|credential_kind|enable_tls|background_writes|tenant_id|client_id")
"""Matches the public options of an Azure URI. Any other option belongs to a shared access signature, a secret."""


class Credentials(NamedTuple):
    """The secret parts of a URI.

    Attributes:
        user_info: ``key:secret``, percent-encoded; empty if the URI has none.
        options: the secret query parameters, joined by ``&``; empty if the URI has none.
    """

    user_info: str = ""
    options: str = ""

    def __repr__(self) -> str:
        return "Credentials(...)"

    def add_to(self, uri: str) -> str:
        """Return a secret-free URI with these credentials inserted, ready to be opened."""
        if self.user_info:
            uri = re.sub(r"://([^/?@]*@)?", lambda _: f"://{self.user_info}@", uri, count=1)
        return f"{uri}{'&' if '?' in uri else '?'}{self.options}" if self.options else uri

    def redact(self, text: str) -> str:
        """Return the text with each of these secrets replaced by ``***``."""
        options = (option.partition("=") for option in self.options.split("&"))
        secrets = [self.user_info, self.options, self.user_info.partition(":")[2]]
        secrets += (value for name, _, value in options if _SECRET_OPTION.search(name))
        secrets += (option for option in self.options.split("&") if "=" not in option)
        for secret in filter(None, secrets):
            text = text.replace(secret, "***").replace(unquote(secret), "***")
        return text


NO_CREDENTIALS = Credentials()


def split_credentials(uri: str) -> tuple[str, Credentials]:
    """Return a URI without its credentials, and the credentials. A user name without a password is not secret."""
    azure, user_info = uri.startswith(_AZURE_SCHEMES), ""
    if match := _USER_INFO.match(uri):
        scheme, user, password = match.groups()
        user_info = f"{user}:{quote(password, safe='%+=')}"
        # In an Azure URI the user name is the container, so it must stay.
        uri = scheme + (f"{user}@" if azure and user else "") + uri[match.end() :]
    path, _, query = uri.partition("?")
    public: list[str] = []
    secret: list[str] = []
    for option in filter(None, query.split("&")):
        name, has_value, _ = option.partition("=")
        is_secret = not _AZURE_OPTION.fullmatch(name) if azure else _SECRET_OPTION.search(name)
        is_secret = is_secret or bool(secret and not has_value)  # the rest of a secret with an unescaped "&"
        (secret if is_secret else public).append(option)
    if secret:
        uri = f"{path}?{'&'.join(public)}" if public else path
    return uri, Credentials(user_info, "&".join(secret))


def has_ambiguous_credentials(uri: str) -> bool:
    """Return whether a URI has credentials and a later ``@``, which may belong to the path or end a longer secret."""
    match = _USER_INFO.match(uri)
    return match is not None and "@" in uri[match.end() :]


def check_no_credentials(path: str) -> None:
    """Raise UsageError if a path still seems to contain credentials after `split_credentials` removed what it could.

    The error does not quote the path, to avoid leaking the secret.
    """
    if any(pattern.match(path) for pattern in (_MISPLACED_CREDENTIALS, _UNUSABLE_CREDENTIALS, _OPTION_IN_PATH)):
        raise UsageError(
            "the storage path seems to hold credentials, but is malformed; write it as s3://key:secret@bucket/folder, "
            "with special characters in the key and the secret percent-encoded"
        )


def storage_key(uri: str) -> str:
    """Return the keyring key of a secret-free URI: the URI without trailing slashes in its path."""
    path, mark, options = uri.partition("?")
    return f"{path.rstrip('/')}{mark}{options}"


def _keyring_keys(uri: str) -> list[str]:
    """Return the keyring keys of a URI and of its parent, which is the storage path if the URI names an actor."""
    path, mark, options = storage_key(uri).partition("?")
    return [f"{each}{mark}{options}" for each in (path, path.rpartition("/")[0])]


def merge_credentials(*lists: Sequence[Credentials]) -> tuple[Credentials, ...]:
    """Concatenate the lists, drop duplicates, and return the first `MAX_CREDENTIALS` credentials."""
    return tuple(dict.fromkeys(each for credentials in lists for each in credentials))[:MAX_CREDENTIALS]


class Keyring:
    """The credentials that this process knows for each storage path, in the order in which to try them.

    Every update is a single dict operation, so threads need no lock.

    Attributes:
        fetch: a callback that returns the credentials that other processes have shared under a `storage_key`.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[Credentials, ...]] = {}
        self.fetch: Callable[[str], Sequence[Credentials]] = lambda key: ()

    def take(self, uri: str) -> str:
        """Remember the credentials of a URI, and return the URI without them."""
        public, credentials = split_credentials(uri)
        if credentials != NO_CREDENTIALS and credentials not in self.known(public):
            self.prefer(public, credentials)
        return public

    def prefer(self, uri: str, credentials: Credentials) -> None:
        """Try these credentials first for this URI from now on."""
        self._known[storage_key(uri)] = merge_credentials([credentials], self._known.get(storage_key(uri), ()))

    def known(self, uri: str) -> tuple[Credentials, ...]:
        """Return the credentials that this process already has for a secret-free URI, without fetching any."""
        return merge_credentials(*(self._known.get(key, ()) for key in _keyring_keys(uri)))

    def preferred(self, uri: str) -> Credentials:
        """Return the credentials to try first, or `NO_CREDENTIALS`, which makes pyarrow use the environment's."""
        known = self.known(uri) or (() if storage_key(uri) in self._known else self.refresh(uri))
        return known[0] if known else NO_CREDENTIALS

    def refresh(self, uri: str) -> tuple[Credentials, ...]:
        """Fetch the credentials that other processes have shared, and return all known credentials for a URI."""
        for key in _keyring_keys(uri):
            self._known[key] = merge_credentials(self.fetch(key), self._known.get(key, ()))
        return self.known(uri)


keyring = Keyring()
