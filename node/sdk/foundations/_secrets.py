"""Recognizes the environment variables that colleagues must not find in a cached result or in a call."""

import re

_NAME = re.compile("TOKEN(?!IZ)|SECRET|PASSW|CREDENTIAL|APIKEY|(^|_)(KEYS?|PASS|PASSPHRASE|AUTH)(_|[0-9]|$)")
_URL_WITH_PASSWORD = re.compile(r"://[^/@\s]*:[^/@\s]+@")
_SWITCHES = ("", "0", "1", "true", "false")


def is_secret(name: str, value: str) -> bool:
    """Whether a variable looks like a secret. ``MAX_TOKENS=9`` and ``USE_AUTH=1`` do not."""
    is_setting = value.lower() in _SWITCHES or ("TOKENS" in name.upper() and value.isdigit())
    return not is_setting and bool(_NAME.search(name.upper()) or _URL_WITH_PASSWORD.search(value))
