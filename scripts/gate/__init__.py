"""The suites of scripts/test, what they need, and the summary of their results."""
