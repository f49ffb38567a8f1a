"""Helpers of ML Lab's client."""
