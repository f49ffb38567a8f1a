"""Finds out whether the user has set up the real W&B. Asking the package would start its service or contact its server."""

from __future__ import annotations

import configparser
import netrc
import os
from typing import Any
from urllib.parse import urlsplit

_MODES_WITHOUT_ACCOUNT = ("offline", "dryrun", "disabled")
_CREDENTIALS = ("api_key", "identity_token_file")


def needs_missing_account(arguments: dict[str, Any]) -> bool:
    """Whether ``wandb.init`` with these arguments would ask for a login."""
    settings = _settings(arguments)
    if settings.get("mode") in _MODES_WITHOUT_ACCOUNT or any(settings.get(name) for name in _CREDENTIALS):
        return False
    url = urlsplit(settings.get("base_url") or "https://api.wandb.ai")
    paths = [os.environ["NETRC"]] if os.environ.get("NETRC") else ["~/.netrc", "~/_netrc"]
    return not any(_names_host(os.path.expanduser(path), {url.netloc, url.hostname}) for path in paths)


def _settings(arguments: dict[str, Any]) -> dict[str, Any]:
    """The settings that matter here, from files, variables and arguments. Later ones replace earlier ones."""
    files = configparser.ConfigParser(interpolation=None)
    of_user = os.environ.get("WANDB_CONFIG_DIR") or os.path.expanduser("~/.config/wandb")
    of_project = os.path.join(os.environ.get("WANDB_DIR", ""), "wandb")
    try:
        files.read([os.path.join(directory, "settings") for directory in (of_user, of_project)])
    except (configparser.Error, ValueError):
        files.clear()
    given, settings = arguments.get("settings"), {}
    for name in ("mode", "base_url", *_CREDENTIALS):
        of_call = given.get(name) if isinstance(given, dict) else getattr(given, name, None)
        # An object of settings has these values unless the script has chosen others.
        if of_call in ("online", "https://api.wandb.ai"):
            of_call = None
        of_job = os.environ.get("WANDB_" + name.upper()) or files.get("default", name, fallback=None)
        settings[name] = arguments.get(name) or of_call or of_job
    return settings


def _names_host(path: str, hosts: set[str | None]) -> bool:
    try:
        return not hosts.isdisjoint(netrc.netrc(path).hosts)
    except (OSError, ValueError, netrc.NetrcParseError):
        return False
