"""An invented classifier for the screenshots and the tests of the page."""

SCORES = {"Eurasian wren": 0.912, "European robin": 0.051, "Dunnock": 0.019, "Common chaffinch": 0.008, "Blackcap": 0.003}


def predict(recording: str = "dawn-0412.wav", top_k: int = 5):
    """Returns the most likely species in a recording."""
    if top_k < 1:
        raise ValueError("top_k must be positive")
    return dict(list(SCORES.items())[:top_k])
