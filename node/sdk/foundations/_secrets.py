"""Recognizes the environment variables that colleagues must not find in a cached result, a parameter or an exception.

The rule is that of ``proto/src/private/credential.rs``, and ``proto/fixtures/credentials.txt`` tests both.
"""

from __future__ import annotations

import functools
import os
import re

from ._cache.tracing.pause import pause_tracing

_CERTAIN = {"password", "passwd", "passphrase", "pgpassword", "secret", "credential", "credentials", "apikey"}
_PAIRS = {("api", "key"), ("access", "key"), ("private", "key")}
_POSSIBLE = {"token", "key", "pass", "pwd", "auth", "pat"}
_SWITCHES = {"", "0", "1", "true", "false", "yes", "no", "on", "off", "none", "null"}
_LENGTH_MIN = 8
_LOGIN_OF_URL = re.compile(r"://([^/ ]*)@")


def is_secret(name: str, value: str) -> bool:
    """Whether a variable looks like a credential. ``MAX_TOKENS=9`` and ``USE_AUTH=1`` do not."""
    return credential_in(name, value) is not None


def credential_in(name: str, value: str) -> str | None:
    """The part of a value that looks like a credential: all of it, or the password of a URL."""
    for login in _LOGIN_OF_URL.findall(value):
        _, has_password, password = login.partition(":")
        if password:
            return str(password)
        if not has_password and len(login) >= 2 * _LENGTH_MIN and _looks_generated(login):
            return str(login)
    if value.lower() in _SWITCHES or _is_path(value):
        return None
    words = [word.lower() for word in re.findall("[A-Z]+[a-z]*|[a-z]+", name)]
    is_certain = _CERTAIN.intersection(words) or _PAIRS.intersection(zip(words, words[1:]))
    return value if is_certain or (_POSSIBLE.intersection(words) and _looks_generated(value)) else None


def masked(text: str) -> str:
    """`text` with asterisks in place of the credentials and the secrets among the variables of this process."""
    # A cached function that logs a parameter must not depend on all variables.
    with pause_tracing():
        variables = tuple(os.environ.items())
    for value in _values_to_mask(variables):
        text = text.replace(value, "*" * len(value))
    return text


@functools.lru_cache(maxsize=1)
def _values_to_mask(variables: tuple[tuple[str, str], ...]) -> list[str]:
    """Short values and numbers are left out, because parameters often equal them."""
    secrets = dict(variables).get("FNODE_SET_BY_NODE", "").split()
    found = [value if name in secrets else credential_in(name, value) for name, value in variables]
    return [value for value in found if value and len(value) >= _LENGTH_MIN and value.strip("0123456789.eE+-")]


def _is_path(value: str) -> bool:
    """A key in base64 can begin with a slash, too."""
    return value.startswith("/") and not (re.fullmatch("[A-Za-z0-9+/=]*", value) and re.search("[A-Z]", value))


def _looks_generated(value: str) -> bool:
    has_digits_and_letters = re.search("[0-9]", value) and re.search("[A-Za-z]", value)
    has_mixed_case = re.search("[a-z]", value) and re.search("[A-Z]", value[1:])
    return len(value) >= _LENGTH_MIN and value[0] not in "<[" and bool(has_digits_and_letters or has_mixed_case)
