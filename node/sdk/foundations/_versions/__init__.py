"""Datasets and models. `assets` has their functions, and `lab` offers these under the names of ML Lab's client."""
