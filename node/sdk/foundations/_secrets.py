"""Recognizes the environment variables that colleagues must not find in a cached result.

The rule is that of ``proto/src/private/credential.rs``, and ``proto/fixtures/credentials.txt`` tests both.
"""

import re

_CERTAIN = {"password", "passwd", "passphrase", "pgpassword", "secret", "credential", "credentials", "apikey"}
_PAIRS = {("api", "key"), ("access", "key"), ("private", "key")}
_POSSIBLE = {"token", "key", "pass", "pwd", "auth"}
_SWITCHES = {"", "0", "1", "true", "false", "yes", "no", "on", "off", "none", "null"}
_LENGTH_MIN = 8
_URL_WITH_PASSWORD = re.compile(r"://[^/ :]*:[^/ ]+@")


def is_secret(name: str, value: str) -> bool:
    """Whether a variable looks like a credential. ``MAX_TOKENS=9`` and ``USE_AUTH=1`` do not."""
    if _URL_WITH_PASSWORD.search(value):
        return True
    if value.lower() in _SWITCHES or value.startswith("/"):
        return False
    words = [word.lower() for word in re.findall("[A-Z]+[a-z]*|[a-z]+", name)]
    if _CERTAIN.intersection(words) or _PAIRS.intersection(zip(words, words[1:])):
        return True
    return bool(_POSSIBLE.intersection(words)) and _looks_generated(value)


def _looks_generated(value: str) -> bool:
    has_digits_and_letters = re.search("[0-9]", value) and re.search("[A-Za-z]", value)
    has_mixed_case = re.search("[a-z]", value) and re.search("[A-Z]", value[1:])
    return len(value) >= _LENGTH_MIN and value[0] not in "<[" and bool(has_digits_and_letters or has_mixed_case)
