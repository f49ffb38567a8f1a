"""The handlers of ML Lab's client, in the modules from which its programs import them."""


def __getattr__(name: str) -> object:
    """The first generation also has two classes here. Their modules need this package, so they are found late."""
    if name not in ("Experiment", "FileHandler"):
        raise AttributeError("module {!r} has no attribute {!r}".format(__name__, name))
    import lab_client

    return getattr(lab_client, name)
