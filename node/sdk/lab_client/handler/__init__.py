"""The handlers of ML Lab's client, in the modules from which its programs import them."""
