"""Masks the credentials in the exception of a step or a task, before it enters the log.

`plain_error` drops the objects of libraries. What remains are texts and the user's own objects, in which a secret is
recognized by its name: that of an environment variable, an attribute, a dict's key, or a parameter of a URL. Under any
name, it is recognized by an issuer's prefix, or by looking random in a variable or in a client. It is then masked
wherever it appears. So is the value of any variable in the job's or the actor's ``env_vars``, or that the user's code
has read, unless its name or its shape marks a path, an identifier, a word or a number.
The method's ``except`` block gets the masked copy, so ordinary data must survive.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from enum import Enum
from os import environ  # the real one even in a simulation, because the user's code uses it
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import ray

from rayrdma.framework.core.serde.calls import MethodError
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.framework.core.serde.plain_errors import plain_error
from rayrdma.framework.core.serde.tracebacks import error_text
from rayrdma.framework.core.serde.values import dump, load_own
from rayrdma.framework.determinism.readings import READ_VARIABLES
from rayrdma.framework.outside.context import outside_method
from rayrdma.system.ray_support.variables import SETTING_PREFIXES

MASK = "***"
MIN_SECRET_CHARS = 8
"""A shorter value is not searched for, because it would match ordinary words."""
_NAMES = r"(api|access|private|secret)[-_]?key|secret|token|passw(or)?d|authorization|credentials?"
_SECRET_NAME = re.compile(rf"(?i)({_NAMES})$")
# A bare "key" usually identifies a record, except in these three places.
_SECRET_VARIABLE = re.compile(rf"(?i)({_NAMES}|key)$")
_CLIENT_CLASS = re.compile(r"(?i)(client|api|session|connection|gateway)$")
_IN_URL = re.compile(
    rf"(?i)(?P<label>[?&](?P<name>[\w.-]{{0,40}}({_NAMES}|key|signature)|sig|auth|appid)="
    r"|://[^\s/:@]{0,200}:(?=[^\s/@]+@))"
    r"(?P<secret>[^\s&#@'\"<>]+)"
)
_ISSUED = re.compile(
    r"((?<=\bBearer )|(?<=\bBasic ))(?=[\w.~+/-]*\d|([\w.~+/-]{0,40}?[a-z][A-Z]){2})"
    # Words, as in "Basic 12-month-subscription", are no credential. A group of a UUID may have only letters too.
    r"(?!([a-z\d]{1,12}-)+(?![a-f]+\b)[a-z]+(-\d{1,8})?(?![\w-]))[\w.~+/-]{16,}=*"
    r"|\b(sk-|[rs]k_(live|test)_|gh[opsu]_|github_pat_|glpat-|xox[abp]-|hf_|AIza|whsec_)(?=[\w-]*[A-Za-z0-9]{16})[\w-]+"
    r"|\beyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]{8,}"
)
"""The credentials that identify themselves: those of HTTP, of popular services, and JSON web tokens."""
_RANDOM = re.compile(r"(?=[A-Za-z]*\d+[A-Za-z]+\d)[A-Za-z0-9]{16,}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# An identifier looks random too, and the method may compare it.
_IDENTIFIER_NAME = re.compile(
    r"[a-z]I[dD]$|(?i:^_*RAY|(^|_)(u?u?ids?|guid|sha|commit|hash|digest|checksum|etag|cursor|revision|version|image"
    r"|host(name)?|name|bucket|account|customer|tenant|project|workspace|model)$)"
)
# A UUID, a hash or a ULID has letters of one case, and is a credential only under a name that suggests one.
_HINT = re.compile(r"(?i)key|secret|token|pass|pwd|auth(?!or\b)|cred|dsn|hook|sign|salt|licen[cs]e|cookie|api")
_SETTING_NAME = re.compile(r"(?i)(^|_)(region|zone|env(ironment)?|stage|mode|level|table|queue|topic|path|dir|tz)$")
_PATH = re.compile(r"(/[\w.-]+){2,}/?")
_FILE = re.compile(r"~?(/[a-z_.-]+)+|[\w~./-]*\.(json|pem|key|crt|p12|txt|ya?ml|csv|parquet)")
_PAGE_TOKEN = re.compile(r"(?i)(page|pagination|next|continuation)[-_]?token$")
_RECORD_KEY = re.compile(r"(?i)(sort|partition|cache|object|routing|shard|idempotency)[-_]?key$")
# These may also be credentials, as Azure's "primary key" is, so the value decides.
_AMBIGUOUS_KEY = re.compile(r"(?i)(^|primary[-_]?)key$")
_WORD = r"([A-Za-z][a-z]{0,11}|\d{1,8})"
_SHORT_IDENTIFIER = re.compile(rf"(?=.{{1,20}}$){_WORD}([-_.:]{_WORD})*[.,:;)]*")
_SENTENCE = re.compile(r"[A-Za-z][a-z']*([,.:]? ([A-Za-z][a-z']*|\d{1,4}))+[.!]?")
# A passphrase is also a series of words, but it rarely has one of these.
_MESSAGE_WORD = re.compile(
    r"(?i)\b(must|should|is|was|has|not|cannot|can't|too|least|required|missing|invalid|incorrect|wrong|expired)\b"
)


def mask_text(text: str, secrets: list[str] | None = None) -> str:
    """Return a text without the credentials in its URLs, and without the secrets, by default this process's."""
    for secret in _with_variables(()) if secrets is None else secrets:
        text = text.replace(secret, MASK)
    return _IN_URL.sub(_mask_url_part, _ISSUED.sub(MASK, text))


def _mask_url_part(match: re.Match[str]) -> str:
    name = match["name"] or ""
    is_data = _PAGE_TOKEN.search(name) or _is_record_key(name, match["secret"])
    return match[0] if is_data else match["label"] + MASK


def _is_record_key(name: str, value: str) -> bool:
    return bool(_RECORD_KEY.search(name) or (_AMBIGUOUS_KEY.search(name) and _SHORT_IDENTIFIER.fullmatch(value)))


class MaskedError:
    """An exception without its credentials.

    Attributes:
        error: the exception itself if it has none, and otherwise a copy.
    """

    def __init__(self, error: BaseException) -> None:
        self._secrets: list[str] | None = None
        try:
            # Work on a copy, because the exception may hold a client that later steps use.
            copied = load_own(dump(plain_error(error), "the error"))
            parts = [*_mutable_parts(copied, set())]
            self._secrets = _with_variables(_named_secrets(parts))
            changes = [self._mask_in_place(part) for part in parts]
            self.error: BaseException = copied if any(changes) else error
        except Exception:  # a hook of its class raises, but the call still needs an answer
            self.error = MethodError(self.mask(error_text(error)))

    def mask(self, text: str) -> str:
        """Return a text about the exception, such as its traceback, without the credentials."""
        return mask_text(text, self._secrets)

    def _masked(self, value: Any) -> Any:
        """Return an immutable value without the credentials; the same object if it has none."""
        masked = value
        if type(value) is str:
            masked = self.mask(value)
        elif type(value) is bytes:
            masked = self.mask(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        elif isinstance(value, tuple):
            items = [*map(self._masked, value)]
            is_same = all(new is old for new, old in zip(items, value, strict=True))
            return value if is_same else getattr(value, "_make", tuple)(items)
        return value if masked is value or masked == value else masked

    def _mask_in_place(self, part: Any) -> bool:
        """Mask the values that an object holds directly, and return whether there were any to mask."""
        has_changed = isinstance(part, UnicodeEncodeError) and _mask_unencodable(part)
        for name, value in _entries(part):
            if (masked := self._masked(value)) is not value:
                setter: Any = type(part).__setitem__ if isinstance(part, dict | list) else object.__setattr__
                setter(part, name, masked)
                has_changed = True
        return has_changed


def _mask_unencodable(error: UnicodeEncodeError) -> bool:
    """Keep only the characters that could not be encoded. The rest is often a header with a key."""
    whole = error.object
    error.object = ("*" * error.start + whole[error.start : error.end]).ljust(len(whole), "*")
    error.args = tuple(error.object if each == whole else each for each in error.args)
    return True


def _entries(part: Any) -> list[tuple[Any, Any]]:
    """Return the items or attributes of an object, each with its key or its name."""
    if isinstance(part, dict):
        return [*part.items()]
    if isinstance(part, list | tuple):
        return [*enumerate(part)]
    built_in = ("args", "filename") if isinstance(part, OSError) else ("args",) * isinstance(part, BaseException)
    return [*attributes_of(part).items(), *((name, getattr(part, name)) for name in built_in)]


def _mutable_parts(value: Any, seen: set[int]) -> Iterator[Any]:
    """Yield a copy's containers and objects, except those that it shares with the original."""
    kind: type = type(value)
    is_container = isinstance(value, BaseException | dict | list | tuple | SimpleNamespace)
    # The other objects of libraries that remain are values, or are pickled by name, as a logger is.
    if id(value) in seen or isinstance(value, type | Enum) or (not is_container and is_of_library(kind)):
        return
    if not isinstance(value, tuple):  # its owner replaces it
        seen.add(id(value))
        yield value
    for _, part in _entries(value):
        yield from _mutable_parts(part, seen)


def _named_secrets(parts: list[Any]) -> Iterator[str]:
    for part in parts:
        is_client = bool(_CLIENT_CLASS.search(type(part).__name__))
        for name, value in _entries(part):
            if not (isinstance(name, str) and isinstance(value, str)) or _PAGE_TOKEN.search(name):
                continue
            if is_client:
                yield from [value] if name.lower() == "key" else secrets_in(name, value)
            elif _is_secret_entry(name, value):
                yield value


def _is_secret_entry(name: str, value: str) -> bool:
    """Return whether an attribute or a dict's item holds a credential."""
    if name.lower() == "token" and _SHORT_IDENTIFIER.fullmatch(value):  # a parser's, as nobody issues such a one
        return False
    # A validation error has a message under the name of each field, also under "password".
    return bool(_SECRET_NAME.search(name)) and not (_SENTENCE.fullmatch(value) and _MESSAGE_WORD.search(value))


def secrets_in(name: str, value: str) -> list[str]:
    """Return the credentials in a setting, such as an environment variable. They may be its whole value."""
    if _SECRET_VARIABLE.search(name) and not (_is_record_key(name, value) or _FILE.fullmatch(value)):
        found = [value]
    else:
        found = [each["secret"] for each in _IN_URL.finditer(value) if _mask_url_part(each) != each[0]]
        found += (each[0] for each in _ISSUED.finditer(value))
        if not (value.startswith("/") or _IDENTIFIER_NAME.search(name)):
            is_suspect = _HINT.search(name)
            found += (each for each in _RANDOM.findall(value) if is_suspect or each.lower() != each != each.upper())
    return [each for each in found if len(each) >= MIN_SECRET_CHARS]


def declared_variables() -> tuple[str, ...]:
    """Return the names of the ``env_vars`` of this process's job and actor."""
    runtime_env: Any = outside_method(lambda: ray.get_runtime_context().runtime_env if ray.is_initialized() else {})
    return tuple(name for name in runtime_env.get("env_vars") or () if not name.startswith(SETTING_PREFIXES))


def private_values(names: Iterable[str]) -> dict[str, str]:
    """Return those of some variables that may be secrets, whatever they look like."""
    values = {name: environ.get(name, "") for name in names}
    return {
        name: value
        for name, value in values.items()
        if len(value) >= MIN_SECRET_CHARS and not (_PATH.fullmatch(value) or _FILE.fullmatch(value))
        if not (_IDENTIFIER_NAME.search(name) or _SETTING_NAME.search(name) or _is_record_key(name, value))
        # The method may compare a word or a number, such as a plan or a limit, with what the exception holds.
        if _HINT.search(name) or not _SHORT_IDENTIFIER.fullmatch(value)
    }


def _with_variables(secrets: Iterable[str]) -> list[str]:
    """Return these secrets and those in the environment, also as a URL spells them. The longest comes first."""
    variables = [each for name, value in environ.items() for each in secrets_in(name, value)]
    variables += private_values({*declared_variables(), *READ_VARIABLES}).values()
    known = {each for each in (*secrets, *variables) if len(each) >= MIN_SECRET_CHARS}
    return sorted(known | {quote(each, safe="", errors="replace") for each in known}, key=len, reverse=True)
